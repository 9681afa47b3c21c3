"""Validate preferences and build notifications. An event always gives the same notification."""

import hashlib
import re

from dynamo_protos.shop import common_pb2
from dynamo_protos.shop.notification_pb2 import Notification, NotificationPreferences
from dynamo_protos.shop.order_pb2 import (
    ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED,
    OrderChange,
    OrderReturn,
)
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, format_money
from dynamo_shop.domain.order_numbers import derive_order_number
from dynamo_shop.domain.orders import (
    is_only_packed,
    lines_of,
    list_parcel_lines,
    list_refunds,
    owed_for,
    read_amount,
)
from dynamo_shop.domain.templates import load_text_templates

KINDS = (
    "confirmed",
    "shipped",
    "delivered",
    "cancelled",
    "refunded",
    "return_rejected",
    "refund_failed",
)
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


def is_news(change: OrderChange) -> bool:
    """A declined retry tells the customer nothing new, and neither does a debt that is paid."""
    if kind_of(change) != "refund_failed":
        return True
    is_retry = not change.event.HasField("amount") and _find_return(change).refund_retries > 0
    return not is_retry and read_amount(change.order, _find_amount(change)).nanos > 0


def build_subject(change: OrderChange) -> str:
    number, topic = derive_order_number(change.order.order_id), _choose_topic(change)
    if topic == "partly_refunded" and change.event.HasField("amount"):  # it may be the last part
        return f"Refund of {format_money(change.event.amount)} for order {number}"
    return f"Order {number} {topic.replace('_', ' ')}"


def build_notification(change: OrderChange, channel: str, now_ms: int) -> Notification:
    order, kind = change.order, kind_of(change)
    template = _TEMPLATES.get_template("mail.txt.j2" if channel == MAIL else "summary.txt.j2")
    position = f"{change.event.sequence}{change.event.restore_id}"
    digest = hashlib.sha256(f"{order.order_id}/{position}/{kind}".encode())
    text = template.render(
        order=order,
        topic=_choose_topic(change),
        amount=_find_amount(change),
        note=_find_return(change).rejection_note,
        goods=_list_goods(change),
        names={line.product_id: line.name for line in order.lines},
    )
    return Notification(
        notification_id=f"{channel}-{digest.hexdigest()[:32]}",
        order_id=order.order_id,
        kind=kind,
        channel=channel,
        text=text,
        sent_ms=now_ms,
    )


def _choose_topic(change: OrderChange) -> str:
    """Return the kind, or a narrower one where the kind would claim too much."""
    order, kind = change.order, kind_of(change)
    if kind == "shipped" and is_only_packed(order):
        return "packed"
    if change.event.HasField("amount"):
        is_part = change.event.amount != order.total
    else:
        is_part = order.payment_state == ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED
    return "partly_refunded" if kind == "refunded" and is_part else kind


def _find_return(change: OrderChange) -> OrderReturn:
    """Return the event's return or refund, or an empty one."""
    found = (r for r in list_refunds(change.order) if r.return_id == change.event.return_id)
    return next(found, OrderReturn())


def _find_amount(change: OrderChange) -> common_pb2.Money:
    """Return what was refunded or declined. It is unset if unknown."""
    refund = _find_return(change)
    if change.event.HasField("amount") or not refund.HasField("refund"):
        return change.event.amount
    return as_message(owed_for(refund))


def _list_goods(change: OrderChange) -> list[common_pb2.Line]:
    """Return the units that the event is about. A payment does not report what a part was for."""
    match _choose_topic(change):
        case "packed" | "shipped" | "delivered":
            return list_parcel_lines(change.order)
        case "return_rejected" | "refund_failed":
            refund = _find_return(change)
            return [*refund.lines, *refund.refunded_lines]
        case "partly_refunded":
            return []
        case _:
            return lines_of(change.order)
