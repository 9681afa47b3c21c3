"""Validate preferences and build notifications. An event always gives the same notification."""

import hashlib
import re

from dynamo_protos.shop.notification_pb2 import Notification, NotificationPreferences
from dynamo_protos.shop.order_pb2 import OrderChange
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.templates import load_text_templates

KINDS = ("confirmed", "shipped", "delivered", "cancelled", "refunded", "return_rejected")
MAIL, SMS, PUSH = "mail", "sms", "push"

_PHONE = re.compile(r"\+[1-9][0-9]{6,14}")
_PUSH_TOKEN = re.compile(r"[A-Za-z0-9_:.\[\]-]{1,512}")
_TEMPLATES = load_text_templates("services/notification/templates")


def normalize_preferences(requested: NotificationPreferences) -> NotificationPreferences:
    """Raises InvalidArgument."""
    check_id("preferences.user_id", requested.user_id)
    phone = re.sub(r"[\s().-]", "", requested.phone)
    if requested.phone and not _PHONE.fullmatch(phone):
        message = "phone is not an international number; write it like +442079460000"
        raise InvalidArgument("preferences.phone", message)
    if requested.push_token and not _PUSH_TOKEN.fullmatch(requested.push_token):
        message = "push_token must be a device token: up to 512 letters, digits and _ : . [ ] -"
        raise InvalidArgument("preferences.push_token", message)
    if unknown := sorted(set(requested.muted) - set(KINDS)):
        message = f"unknown kind {unknown[0][:64]!r}; choose from {', '.join(KINDS)}"
        raise InvalidArgument("preferences.muted", message)
    return NotificationPreferences(
        user_id=requested.user_id,
        mail=requested.mail if requested.HasField("mail") else None,
        phone=phone,
        push_token=requested.push_token,
        muted=[kind for kind in KINDS if kind in requested.muted],
    )


def kind_of(change: OrderChange) -> str:
    """Corrected tracking repeats the shipping notification."""
    return change.event.kind.removeprefix("order.").replace("tracking_changed", "shipped")


def build_notification(change: OrderChange, channel: str, now_ms: int) -> Notification:
    order, kind = change.order, kind_of(change)
    template = _TEMPLATES.get_template("mail.txt.j2" if channel == MAIL else "summary.txt.j2")
    position = f"{change.event.sequence}{change.event.restore_id}"
    digest = hashlib.sha256(f"{order.order_id}/{position}/{kind}".encode())
    return Notification(
        notification_id=f"{channel}-{digest.hexdigest()[:32]}",
        order_id=order.order_id,
        kind=kind,
        channel=channel,
        text=template.render(order=order, event=change.event, kind=kind),
        sent_ms=now_ms,
    )
