"""The stock of one product, and one reservation of several: what each may become.

received + adjusted = on_hand + shipped          the sum of the holds <= on_hand

HOLDING ──▶ HELD ──▶ COMMITTED
   │         │
   ├─────────┴─────▶ RELEASED
   └─ one is short ▶ REFUSED

A reservation is the one judge of its holds: the stocks only follow what stands there. So no hold is
dropped by a clock alone, and none is counted twice.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any, NamedTuple, TypeVar

from dynamo_shop.domain.errors import Busy, Full, Precluded, Refused, Unreadable
from dynamo_shop.domain.ids import check_id

LINES_MAX = 500
"""Products of a reservation, as many as a cart has."""
HOLDS_MAX = 2_000
"""Of one product at a time. Raising it: every sale of a hot product writes more."""
CHANGES_MAX = 500
"""Receipts and adjustments of a product that are remembered for REMEMBER_MS."""
REMEMBER_MS = 24 * 3600 * 1000
QUANTITY_MAX = 1_000_000_000
TTL_MS_MIN, TTL_MS_MAX = 1_000, 24 * 3600 * 1000
PLENTY = 20
"""A product is not scarce while so many purchases of the same size could be served. Raising it:
more products are held one after the other; lowering it: two may refuse each other more often."""

_FORMAT = 1

Kept = TypeVar("Kept")


class Hold(NamedTuple):
    """So many for a reservation; `expires_ms` says when somebody may ask what became of it."""

    quantity: int
    expires_ms: int


class Stock(NamedTuple):
    """One product on the shelves."""

    on_hand: int = 0
    shipped: int = 0
    holds: Mapping[str, Hold] = {}
    changes: Mapping[str, int] = {}
    """Receipts and adjustments by request id, and when they were made."""

    def held(self, now_ms: int) -> int:
        """What is held by reservations whose time is not over."""
        return sum(hold.quantity for hold in self.holds.values() if hold.expires_ms > now_ms)

    @property
    def free(self) -> int:
        """What no reservation holds, in or past its time."""
        return self.on_hand - sum(hold.quantity for hold in self.holds.values())

    def is_scarce(self, quantity: int) -> bool:
        """Whether who wants so many may be after the last ones."""
        return self.free < PLENTY * quantity

    def with_hold(self, reservation_id: str, hold: Hold) -> "Stock":
        """The stock that holds so much more. Raises Short, Busy."""
        if reservation_id in self.holds:
            return self
        if len(self.holds) >= HOLDS_MAX:
            raise Busy(f"{HOLDS_MAX:,} purchases hold this product; try again later")
        if hold.quantity > self.free:
            raise Short
        return self._replace(holds={**self.holds, reservation_id: hold})

    def without_hold(self, reservation_id: str, is_sold: bool) -> "Stock":
        """The stock after a reservation has ended, one way or the other."""
        hold = self.holds.get(reservation_id)
        if hold is None:
            return self
        holds = {id: each for id, each in self.holds.items() if id != reservation_id}
        sold = hold.quantity if is_sold else 0
        return self._replace(on_hand=self.on_hand - sold, shipped=self.shipped + sold, holds=holds)

    def changed(self, difference: int, request_id: str, now_ms: int) -> "Stock":
        """The stock with so many more or fewer on the shelves. Raises Refused, Full, Precluded."""
        if request_id in self.changes:
            return self
        if not 1 <= abs(difference) <= QUANTITY_MAX:
            raise Refused("quantity", f"{difference} is not within 1 to {QUANTITY_MAX:,}")
        changes = {id: at for id, at in self.changes.items() if at > now_ms - REMEMBER_MS}
        if len(changes) >= CHANGES_MAX:
            raise Full(f"the product was counted {CHANGES_MAX} times within 24 hours")
        held = sum(hold.quantity for hold in self.holds.values())
        if self.on_hand + difference < held:
            raise Precluded("HELD", f"{held} are held, of {self.on_hand} on hand")
        changes[request_id] = now_ms
        return self._replace(on_hand=self.on_hand + difference, changes=changes)


class Short(Exception):
    """There is not enough left."""


class State(Enum):
    """How far a reservation is."""

    HOLDING = "holding"
    HELD = "held"
    COMMITTED = "committed"
    RELEASED = "released"
    REFUSED = "refused"


class Reservation(NamedTuple):
    """So many of some products for one purchase."""

    state: State
    lines: tuple[tuple[str, int], ...]
    """(product, quantity), in the order of the products."""
    expires_ms: int
    short: str = ""
    """With REFUSED: the product of which there was not enough."""

    @property
    def is_over(self) -> bool:
        """Whether nothing is held for it any more."""
        return self.state not in (State.HOLDING, State.HELD)

    def checked(self, reservation_id: str) -> "Reservation":
        """This, if it holds or was sold. Raises Precluded with the reason why it does not."""
        if self.state is State.REFUSED:
            raise Precluded("OUT_OF_STOCK", f"there is not enough of {self.short!r}")
        if self.state is State.RELEASED:
            raise Precluded("RESERVATION_OVER", f"reservation {reservation_id!r} was released")
        return self


def wanted(lines: Mapping[str, int], ttl_ms: int, now_ms: int) -> Reservation:
    """A reservation that begins. Raises Refused, Full."""
    if not lines:
        raise Refused("lines", "lines is empty")
    if len(lines) > LINES_MAX:
        raise Full(f"{len(lines)} products are more than {LINES_MAX}")
    for product_id, quantity in lines.items():
        check_id("lines.product_id", product_id)
        if not 1 <= quantity <= QUANTITY_MAX:
            raise Refused("lines.quantity", f"{quantity} is not within 1 to {QUANTITY_MAX:,}")
    return Reservation(State.HOLDING, tuple(sorted(lines.items())), _expiry(ttl_ms, now_ms))


def extended(reservation: Reservation, ttl_ms: int, now_ms: int) -> Reservation:
    """The reservation, living on. Raises Refused, Precluded."""
    if reservation.state is not State.HELD:
        raise Precluded("RESERVATION_OVER", f"the reservation is {reservation.state.value}")
    return reservation._replace(expires_ms=max(reservation.expires_ms, _expiry(ttl_ms, now_ms)))


def _expiry(ttl_ms: int, now_ms: int) -> int:
    if not TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        raise Refused("ttl_ms", f"ttl_ms {ttl_ms} is not within {TTL_MS_MIN:,} to {TTL_MS_MAX:,}")
    return now_ms + ttl_ms


def stock_as_value(stock: Stock) -> list[Any]:
    """What is stored; `stock_from` is its inverse."""
    holds = [[id, *hold] for id, hold in stock.holds.items()]
    return [_FORMAT, stock.on_hand, stock.shipped, holds, dict(stock.changes)]


def stock_from(value: Any) -> Stock:
    """The stock of a stored value; None: nothing was ever received. Raises Unreadable."""
    if value is None:
        return Stock()
    try:
        format, on_hand, shipped, holds, changes = value
        held = {str(id): Hold(int(quantity), int(until)) for id, quantity, until in holds}
        known = {str(id): int(at_ms) for id, at_ms in changes.items()}
        stock = Stock(int(on_hand), int(shipped), held, known)
    except (TypeError, ValueError, AttributeError) as error:
        raise Unreadable(f"the table holds what is no stock: {error}") from error
    return _of_this_format(format, stock)


def as_value(reservation: Reservation) -> list[Any]:
    """What is stored; `from_value` is its inverse."""
    state, lines, expires_ms, short = reservation
    return [_FORMAT, state.value, [list(line) for line in lines], expires_ms, short]


def from_value(value: Any) -> Reservation:
    """The reservation of a stored value. Raises Unreadable."""
    try:
        format, state, lines, expires_ms, short = value
        pairs = tuple((str(product_id), int(quantity)) for product_id, quantity in lines)
        reservation = Reservation(State(state), pairs, int(expires_ms), str(short))
    except (TypeError, ValueError) as error:
        raise Unreadable(f"the table holds what is no reservation: {error}") from error
    return _of_this_format(format, reservation)


def _of_this_format(format: Any, kept: Kept) -> Kept:
    if format != _FORMAT:
        raise Unreadable(f"a record of format {format!r}; this service reads {_FORMAT}")
    return kept
