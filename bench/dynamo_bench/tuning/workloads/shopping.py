"""Derives a trace of cart, session and catalog operations from invoices.

    for each line    read session · read article · add to cart (a modification)
    for each order   read cart · write session
    a new price      write article

Invoice times have a resolution of one minute, so the lines are spread over that minute.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import TypeAlias

import msgpack

from dynamo_bench.harness.retail.accounts import ANONYMOUS, Order
from dynamo_bench.harness.workloads.actions import Action

SERVICES = ("cart", "session", "catalog")
MINUTE_S = 60.0

TimedAction: TypeAlias = tuple[float, Action]
"""Seconds since the start of the trace, and the action."""


def trace_orders(orders: Iterable[Order]) -> Iterator[TimedAction]:
    first: datetime | None = None
    prices: dict[str, str] = {}
    for minute, group in groupby(orders, attrgetter("time")):
        time = datetime.fromisoformat(minute)
        first = first or time
        at_s = (time - first).total_seconds()
        actions = [each for order in group for each in _trace_order(order, at_s, prices)]
        yield from sorted(actions, key=itemgetter(0))


def _trace_order(order: Order, begin_s: float, prices: dict[str, str]) -> Iterator[TimedAction]:
    """Each anonymous order counts as a different customer."""
    customer = order.invoice if order.customer == ANONYMOUS else order.customer
    cart, session = f"cart {customer}".encode(), f"session {customer}".encode()
    cart_bytes = session_bytes = 0
    for at, line in enumerate(order.lines):
        at_s = begin_s + MINUTE_S * at / len(order.lines)
        article = f"catalog {line.code}".encode()
        article_bytes = len(msgpack.packb((line.code, line.description, line.price)))
        yield at_s, Action("read", session, session_bytes)
        if prices.setdefault(line.code, line.price) != line.price:
            prices[line.code] = line.price
            yield at_s, Action("update", article, article_bytes)
        yield at_s, Action("read", article, article_bytes)
        cart_bytes += len(msgpack.packb(line))
        session_bytes += len(msgpack.packb(line.code))
        yield at_s, Action("modify", cart, cart_bytes)
    end_s = begin_s + MINUTE_S
    yield end_s, Action("read", cart, cart_bytes)
    yield end_s, Action("update", session, session_bytes)
