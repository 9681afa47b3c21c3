"""Build emails deterministically.

The Message-ID derives from the caller's id, so mail servers and clients can deduplicate retries.
"""

import re
from datetime import UTC, datetime
from email.message import EmailMessage
from email.utils import format_datetime
from typing import NamedTuple

from dynamo_protos.shop.email_pb2 import SendMailRequest
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.domain.templates import load_text_templates
from dynamo_shop.email.settings import SENDER, domain_of

SUBJECT_CHARS_MAX = 200

_TEMPLATES = load_text_templates("email")
_MESSAGE_ID = re.compile(r"[\w+-]+(\.[\w+-]+)*")
"""The ids that are valid before the @ of a Message-ID."""


class _Fields(NamedTuple):
    """The request's field names, for errors."""

    id: str
    to: str
    date: str


def build_confirmation(order: Order, sender: str = SENDER) -> EmailMessage:
    """Build the email. Raises InvalidArgument for values that a header cannot hold."""
    fields = _Fields("order.order_id", "order.email", "order.placed_ms")
    mail = _build_envelope(fields, order.order_id, order.email, order.placed_ms, sender)
    mail["Subject"] = f"Your order {order.order_id}"
    mail.set_content(_TEMPLATES.get_template("confirmation.txt.j2").render(order=order))
    return mail


def build_mail(request: SendMailRequest, sender: str = SENDER) -> EmailMessage:
    """Build a plain-text email. Raises InvalidArgument."""
    subject = request.subject
    if not (0 < len(subject) <= SUBJECT_CHARS_MAX and subject.isprintable()) or "=?" in subject:
        message = f'subject must be one line of 1 to {SUBJECT_CHARS_MAX} characters without "=?"'
        raise InvalidArgument("subject", message)
    fields = _Fields("mail_id", "to", "date_ms")
    mail = _build_envelope(fields, request.mail_id, request.to, request.date_ms, sender)
    mail["Subject"] = subject
    mail.set_content(request.text)
    return mail


def _build_envelope(fields: _Fields, id: str, to: str, date_ms: int, sender: str) -> EmailMessage:
    check_email(fields.to, to)
    check_id(fields.id, id)
    if not _MESSAGE_ID.fullmatch(id):
        raise InvalidArgument(fields.id, f"{fields.id} {id!r} is not valid in a Message-ID")
    try:
        date = format_datetime(datetime.fromtimestamp(date_ms / 1000, UTC))
    except ValueError:
        message = f"{fields.date} {date_ms} is out of range; use Unix milliseconds"
        raise InvalidArgument(fields.date, message) from None
    mail = EmailMessage()
    mail["From"], mail["To"], mail["Date"] = sender, to, date
    mail["Message-ID"] = f"<{id}@{domain_of(sender)}>"
    return mail
