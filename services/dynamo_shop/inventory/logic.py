"""Stock and reservation state. Invariants:

    received + adjusted = on_hand + shipped          sum of holds <= on_hand

    HOLDING ──▶ HELD ──▶ COMMITTED
       ├─────────┴─────▶ RELEASED
       └─ out of stock ▶ REFUSED

The reservation record is authoritative and stock records follow it. A hold is therefore never
dropped on a clock reading alone, and never counted twice.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Any, NamedTuple, TypeVar

from dynamo_shop.domain.errors import (
    Busy,
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    UnreadableValue,
)
from dynamo_shop.domain.ids import check_id

LINES_MAX = 500
"""Products per reservation; matches the cart limit."""
HOLDS_MAX = 2_000
"""Concurrent holds per product. Raising it enlarges every write to a hot product."""
CHANGES_MAX = 500
"""Receipts and adjustments per product within DEDUP_WINDOW_MS."""
DEDUP_WINDOW_MS = 24 * 3600 * 1000
QUANTITY_MAX = 1_000_000_000
TTL_MS_MIN, TTL_MS_MAX = 1_000, 24 * 3600 * 1000
SCARCITY_FACTOR = 20
"""A product is scarce if it cannot cover this many equal purchases. Raising it serializes more
holds; lowering it lets two purchases fail each other more often."""

_FORMAT = 1

Record = TypeVar("Record")


class Hold(NamedTuple):
    """Reserved units. After `expires_ms`, others may check the reservation to reclaim them."""

    quantity: int
    expires_ms: int


class Stock(NamedTuple):
    """The stock record of one product."""

    on_hand: int = 0
    shipped: int = 0
    holds: Mapping[str, Hold] = {}
    changes: Mapping[str, int] = {}
    """Request id -> time of each receipt or adjustment, to deduplicate retries."""

    def held(self, now_ms: int) -> int:
        """Return the units in unexpired holds."""
        return sum(hold.quantity for hold in self.holds.values() if hold.expires_ms > now_ms)

    @property
    def free(self) -> int:
        """Units not in any hold, expired or not."""
        return self.on_hand - sum(hold.quantity for hold in self.holds.values())

    def is_scarce(self, quantity: int) -> bool:
        return self.free < SCARCITY_FACTOR * quantity

    def with_hold(self, reservation_id: str, hold: Hold) -> "Stock":
        """Add a hold idempotently. Raises OutOfStock or Busy."""
        if reservation_id in self.holds:
            return self
        if len(self.holds) >= HOLDS_MAX:
            raise Busy(f"{HOLDS_MAX:,} purchases hold this product; try again later")
        if hold.quantity > self.free:
            raise OutOfStock
        return self._replace(holds={**self.holds, reservation_id: hold})

    def without_hold(self, reservation_id: str, is_sold: bool) -> "Stock":
        """Remove a hold; if `is_sold`, count its units as shipped."""
        hold = self.holds.get(reservation_id)
        if hold is None:
            return self
        holds = {id: each for id, each in self.holds.items() if id != reservation_id}
        sold = hold.quantity if is_sold else 0
        return self._replace(on_hand=self.on_hand - sold, shipped=self.shipped + sold, holds=holds)

    def apply_change(self, difference: int, request_id: str, now_ms: int) -> "Stock":
        """Adjust `on_hand` once per request id, never below the held units."""
        if request_id in self.changes:
            return self
        if not 1 <= abs(difference) <= QUANTITY_MAX:
            raise InvalidArgument("quantity", f"{difference} is not within 1 to {QUANTITY_MAX:,}")
        changes = {id: at for id, at in self.changes.items() if at > now_ms - DEDUP_WINDOW_MS}
        if len(changes) >= CHANGES_MAX:
            raise LimitExceeded(
                f"the stock was adjusted {CHANGES_MAX} times in 24 hours; retry later"
            )
        held = sum(hold.quantity for hold in self.holds.values())
        if self.on_hand + difference < held:
            raise FailedPrecondition(
                "HELD", f"{held} of {self.on_hand} units are held; release their reservations first"
            )
        changes[request_id] = now_ms
        return self._replace(on_hand=self.on_hand + difference, changes=changes)


class OutOfStock(Exception):
    """A product has too few free units for a hold."""


class ReservationState(Enum):
    HOLDING = "holding"
    HELD = "held"
    COMMITTED = "committed"
    RELEASED = "released"
    REFUSED = "refused"


class Reservation(NamedTuple):
    state: ReservationState
    lines: tuple[tuple[str, int], ...]
    """(product id, quantity), sorted by product id."""
    expires_ms: int
    short: str = ""
    """If REFUSED, the product that was out of stock."""

    @property
    def is_over(self) -> bool:
        """Whether the reservation is in a final state."""
        return self.state not in (ReservationState.HOLDING, ReservationState.HELD)

    def require_valid(self, reservation_id: str) -> "Reservation":
        """Return self, or raise FailedPrecondition if it was refused or released."""
        if self.state is ReservationState.REFUSED:
            raise FailedPrecondition("OUT_OF_STOCK", f"not enough stock of {self.short!r}")
        if self.state is ReservationState.RELEASED:
            raise FailedPrecondition(
                "RESERVATION_OVER", f"reservation {reservation_id!r} was released"
            )
        return self


def build_reservation(lines: Mapping[str, int], ttl_ms: int, now_ms: int) -> Reservation:
    """Validate a request and return its reservation in state HOLDING."""
    if not lines:
        raise InvalidArgument("lines", "lines is empty; give at least one")
    if len(lines) > LINES_MAX:
        raise LimitExceeded(f"{len(lines)} products exceed the limit of {LINES_MAX}")
    for product_id, quantity in lines.items():
        check_id("lines.product_id", product_id)
        if not 1 <= quantity <= QUANTITY_MAX:
            raise InvalidArgument(
                "lines.quantity", f"{quantity} is not within 1 to {QUANTITY_MAX:,}"
            )
    return Reservation(
        ReservationState.HOLDING, tuple(sorted(lines.items())), _expiry(ttl_ms, now_ms)
    )


def extend_reservation(reservation: Reservation, ttl_ms: int, now_ms: int) -> Reservation:
    """Extend a held reservation's expiry; never shorten it."""
    if reservation.state is not ReservationState.HELD:
        raise FailedPrecondition(
            "RESERVATION_OVER", f"the reservation is {reservation.state.value}"
        )
    return reservation._replace(expires_ms=max(reservation.expires_ms, _expiry(ttl_ms, now_ms)))


def _expiry(ttl_ms: int, now_ms: int) -> int:
    if not TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        raise InvalidArgument(
            "ttl_ms", f"ttl_ms {ttl_ms} is not within {TTL_MS_MIN:,} to {TTL_MS_MAX:,}"
        )
    return now_ms + ttl_ms


def stock_as_value(stock: Stock) -> list[Any]:
    holds = [[id, *hold] for id, hold in stock.holds.items()]
    return [_FORMAT, stock.on_hand, stock.shipped, holds, dict(stock.changes)]


def stock_from_value(value: Any) -> Stock:
    """Decode a stock record; None means that nothing was ever received."""
    if value is None:
        return Stock()
    try:
        format, on_hand, shipped, holds, changes = value
        held = {str(id): Hold(int(quantity), int(expiry)) for id, quantity, expiry in holds}
        times = {str(id): int(at_ms) for id, at_ms in changes.items()}
        stock = Stock(int(on_hand), int(shipped), held, times)
    except (TypeError, ValueError, AttributeError) as error:
        raise UnreadableValue(
            f"cannot decode the stored stock: {error}; check what else writes to its table"
        ) from error
    return _check_format(format, stock)


def as_value(reservation: Reservation) -> list[Any]:
    state, lines, expires_ms, short = reservation
    return [_FORMAT, state.value, [list(line) for line in lines], expires_ms, short]


def from_value(value: Any) -> Reservation:
    try:
        format, state, lines, expires_ms, short = value
        pairs = tuple((str(product_id), int(quantity)) for product_id, quantity in lines)
        reservation = Reservation(ReservationState(state), pairs, int(expires_ms), str(short))
    except (TypeError, ValueError) as error:
        raise UnreadableValue(
            f"cannot decode the stored reservation: {error}; check what else writes to its table"
        ) from error
    return _check_format(format, reservation)


def _check_format(format: Any, record: Record) -> Record:
    if format != _FORMAT:
        raise UnreadableValue(f"unsupported record format {format!r}; upgrade the shop")
    return record
