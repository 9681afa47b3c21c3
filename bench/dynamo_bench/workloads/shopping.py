"""What the customers of a shop did to three services, taken from its invoices.

    for each line    read session · read article · add to cart (a modification)
    for each order   read cart · write session
    a new price      write article

So the shares of reads and writes, the sizes, and who comes how often are the file's. An invoice has
a minute, not seconds: its lines are spread over that minute.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import groupby
from operator import attrgetter, itemgetter
from typing import TypeAlias

import msgpack

from dynamo_bench.retail.accounts import NOBODY, Order
from dynamo_bench.workloads.actions import Action

SERVICES = ("cart", "session", "catalog")
MINUTE_S = 60.0

Timed: TypeAlias = tuple[float, Action]
"""So many seconds after the first one."""


def shopping(orders: Iterable[Order]) -> Iterator[Timed]:
    """All actions in the order of their time."""
    first: datetime | None = None
    prices: dict[str, str] = {}
    for minute, together in groupby(orders, attrgetter("time")):
        time = datetime.fromisoformat(minute)
        first = first or time
        at_s = (time - first).total_seconds()
        done = [each for order in together for each in _ordered(order, at_s, prices)]
        yield from sorted(done, key=itemgetter(0))


def _ordered(order: Order, begin_s: float, prices: dict[str, str]) -> Iterator[Timed]:
    """One order; whoever has no number is somebody else each time."""
    who = order.invoice if order.customer == NOBODY else order.customer
    cart, session = f"cart {who}".encode(), f"session {who}".encode()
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
