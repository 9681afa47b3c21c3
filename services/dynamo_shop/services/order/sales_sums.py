"""Sums of orders, in a tree of periods: order, ten seconds, hour, day, month.

A period holds the latest known sum of each of its parts. A sum's revision is the number of order
events behind it, and only a higher revision replaces it. Nothing is ever incremented, so repeated,
reordered and concurrent updates all give the same result.
"""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple

from dynamo_protos.shop.order_pb2 import Order, Sales
from dynamo_shop.domain.errors import MalformedRecord
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.order_accounts import derive_account
from dynamo_shop.domain.orders import delivered_refunds_total

PERIODS = TEN_SECONDS, HOUR, DAY, MONTH = 18, 13, 10, 7
"""A period's name is a prefix of an ISO time, of this length. The shortest period limits the order
rate, because its orders must fit into one item: about 10,000 do."""
_SPANS_MS = {DAY: 86_400_000, HOUR: 3_600_000, TEN_SECONDS: 10_000}


class Figures(NamedTuple):
    orders: int = 0
    revenue_nanos: int = 0
    refunds_nanos: int = 0
    chargebacks_nanos: int = 0


class SalesSum(NamedTuple):
    revision: int
    by_currency: Mapping[str, Figures]


NO_SALES = SalesSum(0, {})


def name_period(at_ms: int, length: int) -> str:
    return datetime.fromtimestamp(at_ms // 1000, UTC).isoformat()[:length]


def name_parent(period: str) -> str:
    return period[: PERIODS[PERIODS.index(len(period)) + 1]]


def list_periods(start_ms: int, stop_ms: int) -> list[str]:
    """Return the fewest periods that make up a span. Its ends are multiples of ten seconds."""
    periods = []
    while start_ms < stop_ms:
        length, span_ms = next(
            (length, span_ms)
            for length, span_ms in _SPANS_MS.items()
            if start_ms % span_ms == 0 and start_ms + span_ms <= stop_ms
        )
        periods.append(name_period(start_ms, length))
        start_ms += span_ms
    return periods


def sum_order(order: Order, sequence: int) -> SalesSum:
    """`order` must be as of its event `sequence`, or later."""
    account = derive_account(order)
    refunds = delivered_refunds_total(order) + account.paid_by_hand
    figures = Figures(1, account.captured.nanos, refunds.nanos, account.charged_back.nanos)
    return SalesSum(sequence, {order.total.currency_code: figures})


def add_sums(sums: Iterable[SalesSum]) -> SalesSum:
    revision, totals = 0, dict[str, Figures]()
    for each in sums:
        revision += each.revision
        for currency, figures in each.by_currency.items():
            pairs = zip(totals.get(currency, Figures()), figures, strict=True)
            totals[currency] = Figures(*(one + other for one, other in pairs))
    return SalesSum(revision, totals)


def merge_parts(updates: Iterable[tuple[str, SalesSum]], value: Any) -> dict[str, Any]:
    """Return a period's new stored value. Figures are texts, because they can exceed 64 bits."""
    parts = decode_parts(value)
    for name, update in updates:
        if update.revision > parts.get(name, NO_SALES).revision:
            parts[name] = update
    return {
        name: [revision, {code: [*map(str, figures)] for code, figures in by_currency.items()}]
        for name, (revision, by_currency) in parts.items()
    }


def decode_parts(value: Any) -> dict[str, SalesSum]:
    try:
        return {
            name: SalesSum(revision, {code: Figures(*map(int, v)) for code, v in texts.items()})
            for name, (revision, texts) in (value or {}).items()
        }
    except (AttributeError, TypeError, ValueError) as error:
        raise MalformedRecord("sales", error) from error


def build_sales(total: SalesSum) -> list[Sales]:
    return [
        Sales(
            orders=orders,
            revenue=as_message(Money(currency, revenue)),
            refunds=as_message(Money(currency, refunds)),
            chargebacks=as_message(Money(currency, chargebacks)),
            net=as_message(Money(currency, revenue - refunds - chargebacks)),
        )
        for currency, (orders, revenue, refunds, chargebacks) in sorted(total.by_currency.items())
    ]
