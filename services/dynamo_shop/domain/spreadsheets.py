"""Cells for CSV files that people open in a spreadsheet."""

from datetime import UTC, tzinfo

from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.json_messages import format_amount, get_enum_names
from dynamo_shop.domain.money import Money, as_message, total
from dynamo_shop.domain.order_accounts import derive_account, owed_failures_total, owed_total
from dynamo_shop.domain.orders import (
    charged_back_total,
    delivered_refunds_total,
    items_total,
    late_failures_total,
    read_amount,
)
from dynamo_shop.domain.time_zones import convert_time

ORDER_COLUMNS = (
    *("number", "order_id", "placed_at_utc", "invoice", "fulfilment", "payment"),
    *("name", "email", "country", "state", "products", "currency"),
    *("items", "shipping", "discount", "tax", "tax_included", "total", "refunded", "charged_back"),
    *("refund_owed", "credit_total", "credit_tax", "credit_notes", "paid_by_hand"),
    *("placed_at", "time_zone"),
)
_FORMULA_STARTS = tuple("=+-@\uff1d\uff0b\uff0d\uff20")
"""With their full-width forms, which East Asian versions of Excel accept."""


def escape_formula(text: str) -> str:
    """Put an apostrophe before a text that a spreadsheet would evaluate."""
    is_formula = text.startswith(("\t", "\r", "\n")) or text.lstrip().startswith(_FORMULA_STARTS)
    return f"'{text}" if is_formula else text


def build_order_row(
    order: Order, is_cancellation_unpaid: bool = False, zone: tzinfo = UTC
) -> list[str]:
    """Return the cells of ORDER_COLUMNS. Only its saga knows if a cancellation is still unpaid."""
    account = derive_account(order)
    owed = (
        account.kept + owed_failures_total(order) if is_cancellation_unpaid else owed_total(order)
    )
    products = ", ".join(
        f"{each.quantity} x {each.name or each.product_id}" for each in order.lines
    )
    texts = [order.number, order.order_id, _format_time(order.placed_ms, UTC), order.invoice_number]
    payment = (
        "refund_failed" if late_failures_total(order).nanos else _name_state(order, "payment_state")
    )
    texts += [_name_state(order, "fulfilment_state"), payment]
    texts += [order.address.name, order.email, order.address.country, order.address.state]
    texts += [products, order.total.currency_code]
    stated = order.shipping_cost, order.breakdown.discount, order.breakdown.tax, order.total
    credits = [each.total for each in order.credits], [each.tax for each in order.credits]
    code = order.total.currency_code
    *parts, paid = (read_amount(order, each) for each in stated)
    settled = (
        read_amount(order, each.amount) for each in order.late_failures if each.settlement_note
    )
    bounced = total(code, settled)
    refunded = max(delivered_refunds_total(order) - bounced, bounced.times(0))
    return [
        *map(escape_formula, texts),
        *map(_format, (items_total(order), *parts)),
        "yes" if order.breakdown.tax_included else "no",
        *map(_format, (paid, refunded, charged_back_total(order))),
        _format(owed),
        *(_format(total(code, (read_amount(order, each) for each in sums))) for sums in credits),
        " ".join(each.number for each in order.credits if each.number),
        _format(account.paid_by_hand + bounced),
        _format_time(order.placed_ms, zone),
        str(zone),
    ]


def _name_state(order: Order, field: str) -> str:
    names = get_enum_names(Order.DESCRIPTOR.fields_by_name[field].enum_type)
    return names.get(getattr(order, field), "")


def _format_time(at_ms: int, zone: tzinfo) -> str:
    return f"{convert_time(at_ms, zone):%Y-%m-%d %H:%M:%S}"


def _format(amount: Money) -> str:
    return format_amount(as_message(amount))
