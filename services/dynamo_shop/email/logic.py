"""Build an order's confirmation email deterministically.

The Message-ID derives from the order id, so mail servers and clients can deduplicate retries.
"""

import re
from datetime import UTC, datetime
from email.message import EmailMessage
from email.utils import format_datetime

from jinja2 import Environment, PackageLoader, StrictUndefined

from dynamo_protos.shop import common_pb2
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import DECIMALS, from_message
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.email.settings import SENDER, domain_of

_MESSAGE_ID = re.compile(r"[\w+-]+(\.[\w+-]+)*")
"""The order ids that are valid before the @ of a Message-ID."""


def _format_money(proto: common_pb2.Money) -> str:
    money = from_message("money", proto)
    return f"{money.amount:,.{DECIMALS.get(money.currency_code, 2)}f} {money.currency_code}"


_TEMPLATES = Environment(
    loader=PackageLoader("dynamo_shop", "email"),
    undefined=StrictUndefined,
    autoescape=False,  # plain text
    auto_reload=False,
    trim_blocks=False,
)
_TEMPLATES.filters["money"] = _format_money


def build_confirmation(order: Order, sender: str = SENDER) -> EmailMessage:
    """Build the email. Raises InvalidArgument for values that a header cannot hold."""
    check_email("order.email", order.email)
    check_id("order.order_id", order.order_id)
    if not _MESSAGE_ID.fullmatch(order.order_id):
        raise InvalidArgument(
            "order.order_id", f"order id {order.order_id!r} is not valid in a Message-ID"
        )
    mail = EmailMessage()
    mail["From"], mail["To"] = sender, order.email
    mail["Subject"] = f"Your order {order.order_id}"
    mail["Message-ID"] = f"<{order.order_id}@{domain_of(sender)}>"
    mail["Date"] = _format_date(order.placed_ms)
    mail.set_content(_TEMPLATES.get_template("confirmation.txt.j2").render(order=order))
    return mail


def _format_date(placed_ms: int) -> str:
    try:
        return format_datetime(datetime.fromtimestamp(placed_ms / 1000, UTC))
    except ValueError:
        raise InvalidArgument(
            "order.placed_ms", f"placed_ms {placed_ms} is out of range; use Unix milliseconds"
        ) from None
