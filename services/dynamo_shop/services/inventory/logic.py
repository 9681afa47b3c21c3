"""Stock and reservation state. Invariants:

    received + adjusted = on_hand + shipped          sum of holds <= on_hand
    sum of warehouse levels = on_hand + unallocated  sum of quotas <= on_hand

    HOLDING ──▶ HELD ──▶ COMMITTED
       ├─────────┴─────▶ RELEASED
       └─ out of stock ▶ REFUSED

The reservation record is authoritative and stock records follow it. A hold is therefore never
dropped on a clock reading alone, and never counted twice.

One record holds all of a product's warehouses and quotas, so a transfer is a single write. Holds
ignore warehouses: the sale is allocated afterwards, when the address is known.
"""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

from dynamo_shop.domain.errors import (
    Busy,
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
)
from dynamo_shop.domain.ids import DEFAULT_WAREHOUSE, check_id

LINES_MAX = 500
"""Products per reservation; matches the cart limit."""
HOLDS_MAX = 2_000
"""Holds and unallocated sales per product. Raising it enlarges every write to a hot product."""
CHANGES_MAX = 500
"""Receipts and adjustments per product within DEDUP_WINDOW_MS."""
WAREHOUSES_MAX, QUOTAS_MAX = 500, 32
"""Per product. Raising them enlarges every write to it."""
REORDER_POINT = 10
DEDUP_WINDOW_MS = 24 * 3600 * 1000
QUANTITY_MAX = 1_000_000_000
TTL_MS_MIN, TTL_MS_MAX = 1_000, 24 * 3600 * 1000
SCARCITY_FACTOR = 20
"""A product is scarce if it cannot cover this many equal purchases. Raising it serializes more
holds; lowering it lets two purchases fail each other more often."""


class Hold(NamedTuple):
    """Reserved units. After `expires_ms`, others may check the reservation to reclaim them."""

    quantity: int
    expires_ms: int
    channel: str = ""


class Sale(NamedTuple):
    """Sold units of a product that is in several warehouses."""

    quantity: int
    taken: Mapping[str, int] = {}
    """Units by warehouse, once allocated."""


class Level(Enum):
    IN_STOCK = "in_stock"
    LOW = "low"
    SOLD_OUT = "sold_out"


class Stock(NamedTuple):
    """The stock record of one product."""

    on_hand: int = 0
    shipped: int = 0
    holds: Mapping[str, Hold] = {}
    changes: Mapping[str, int] = {}
    """Request id -> time of each receipt or adjustment, to deduplicate retries."""
    remote: Mapping[str, int] = {}
    """Units by warehouse. The default warehouse has the remainder."""
    sales: Mapping[str, Sale] = {}
    """By reservation id, until the reservation has recorded its allocation."""
    quotas: Mapping[str, int] = {}
    reorder_point: int = REORDER_POINT

    def held(self, now_ms: int) -> int:
        """Return the units in unexpired holds."""
        return sum(hold.quantity for hold in self.holds.values() if hold.expires_ms > now_ms)

    def available(self, channel: str = "", now_ms: int = -1) -> int:
        """Return the units that a channel can still hold. By default, expired holds count."""
        quotas, pool = self.quotas, channel if channel in self.quotas else ""
        units = quotas[pool] if pool else self.on_hand - sum(quotas.values())
        return units - sum(
            hold.quantity
            for hold in self.holds.values()
            if hold.expires_ms > now_ms and (hold.channel if hold.channel in quotas else "") == pool
        )

    @property
    def unallocated(self) -> int:
        return sum(sale.quantity for sale in self.sales.values() if not sale.taken)

    @property
    def warehouses(self) -> dict[str, int]:
        """Units by warehouse, without empty ones."""
        rest = self.on_hand + self.unallocated - sum(self.remote.values())
        return {DEFAULT_WAREHOUSE: rest, **self.remote} if rest else dict(self.remote)

    @property
    def level(self) -> Level:
        if self.on_hand > self.reorder_point:
            return Level.IN_STOCK
        return Level.LOW if self.on_hand else Level.SOLD_OUT

    def is_scarce(self, quantity: int, channel: str = "") -> bool:
        return self.available(channel) < SCARCITY_FACTOR * quantity

    def with_hold(self, reservation_id: str, hold: Hold) -> Stock:
        """Add a hold idempotently. Raises OutOfStock or Busy."""
        if reservation_id in self.holds:
            return self
        if len(self.holds) + len(self.sales) >= HOLDS_MAX:
            raise Busy(f"{HOLDS_MAX:,} purchases hold this product; try again later")
        if hold.quantity > self.available(hold.channel):
            raise OutOfStock
        return self._replace(holds={**self.holds, reservation_id: hold})

    def with_extension(self, reservation_id: str, expires_ms: int) -> Stock:
        """Postpone a hold's expiry, if the hold still exists."""
        hold = self.holds.get(reservation_id)
        if hold is None or hold.expires_ms >= expires_ms:
            return self
        hold = hold._replace(expires_ms=expires_ms)
        return self._replace(holds={**self.holds, reservation_id: hold})

    def without_hold(self, reservation_id: str, is_sold: bool) -> Stock:
        """Remove a hold; if `is_sold`, count its units as shipped."""
        hold = self.holds.get(reservation_id)
        if hold is None:
            return self
        holds = {id: each for id, each in self.holds.items() if id != reservation_id}
        if not is_sold:
            return self._replace(holds=holds)
        sold, quotas, sales = hold.quantity, self.quotas, self.sales
        if hold.channel in quotas:
            quotas = {**quotas, hold.channel: quotas[hold.channel] - sold}
        if self.remote:
            sales = {**sales, reservation_id: Sale(sold)}
        return self._replace(
            on_hand=self.on_hand - sold,
            shipped=self.shipped + sold,
            holds=holds,
            quotas=quotas,
            sales=sales,
        )

    def with_allocation(self, reservation_id: str, taken: Mapping[str, int]) -> Stock:
        """Take an unallocated sale's units out of their warehouses."""
        sale = self.sales[reservation_id]
        assert not sale.taken, "a sale is allocated once"
        assert sum(taken.values()) == sale.quantity, "every unit has a warehouse"
        remote = self._shift({id: -units for id, units in taken.items()})
        sales = {**self.sales, reservation_id: sale._replace(taken=taken)}
        return self._replace(remote=remote, sales=sales)

    def without_sale(self, reservation_id: str) -> Stock:
        sales = {id: sale for id, sale in self.sales.items() if id != reservation_id}
        return self._replace(sales=sales)

    def apply_change(
        self, difference: int, request_id: str, now_ms: int, shares: Mapping[str, int] | None = None
    ) -> Stock:
        """Adjust `on_hand` once per request id, never below the held units.

        `shares` divides the difference among warehouses; the default is the default warehouse.
        """
        if request_id in self.changes:
            return self
        check_quantity("quantity", abs(difference))
        changed = self._with_request(request_id, now_ms)._replace(on_hand=self.on_hand + difference)
        if changed.on_hand < 0:
            message = f"cannot remove {-difference:,}: there are only {self.on_hand:,} in stock"
            raise FailedPrecondition("HELD", message)
        held = sum(hold.quantity for hold in self.holds.values())
        if changed.on_hand < held:
            raise FailedPrecondition(
                "HELD", f"{held} of {self.on_hand} units are held; release their reservations first"
            )
        if changed.available() < 0:
            message = f"only {self.available()} units are outside quotas; lower a quota first"
            raise FailedPrecondition("HELD", message)
        return changed._replace(remote=self._shift(shares or {DEFAULT_WAREHOUSE: difference}))

    def transfer(
        self, source: str, target: str, quantity: int, request_id: str, now_ms: int
    ) -> Stock:
        """Move units between warehouses once per request id."""
        if request_id in self.changes:
            return self
        check_quantity("quantity", quantity)
        if source == target:
            message = f"to_warehouse_id {target!r} is also the source; choose another warehouse"
            raise InvalidArgument("to_warehouse_id", message)
        remote = self._shift({source: -quantity, target: quantity})
        return self._with_request(request_id, now_ms)._replace(remote=remote)

    def with_quota(self, channel: str, units: int | None, request_id: str, now_ms: int) -> Stock:
        """Set or remove a channel's quota once per request id."""
        if request_id in self.changes:
            return self
        quotas = {name: each for name, each in self.quotas.items() if name != channel}
        if units is not None:
            check_quantity("units", units, 0)
            quotas[channel] = units
        if len(quotas) > QUOTAS_MAX:
            raise LimitExceeded(f"the product has {QUOTAS_MAX} quotas; remove one first")
        changed = self._with_request(request_id, now_ms)._replace(quotas=quotas)
        if (least := changed.available(channel)) < 0 or (least := changed.available()) < 0:
            message = f"a quota of {units} leaves holds or other quotas {-least} units short"
            raise FailedPrecondition("HELD", f"{message}; choose another number")
        return changed

    def _with_request(self, request_id: str, now_ms: int) -> Stock:
        changes = {id: at for id, at in self.changes.items() if at > now_ms - DEDUP_WINDOW_MS}
        if len(changes) >= CHANGES_MAX:
            raise LimitExceeded(
                f"the stock was adjusted {CHANGES_MAX} times in 24 hours; retry later"
            )
        return self._replace(changes={**changes, request_id: now_ms})

    def _shift(self, differences: Mapping[str, int]) -> dict[str, int]:
        """Return `remote` after adding units to warehouses, none of which may go below zero."""
        levels = self.warehouses
        for id, difference in differences.items():
            if (units := levels.get(id, 0)) + difference < 0:
                message = f"warehouse {id!r} has {units} units, not {-difference}; take fewer"
                raise FailedPrecondition("OUT_OF_STOCK", message)
            levels[id] = units + difference
        remote = {id: units for id, units in levels.items() if units and id != DEFAULT_WAREHOUSE}
        if len(remote) > WAREHOUSES_MAX:
            raise LimitExceeded(f"the product is in {WAREHOUSES_MAX} warehouses; use one of them")
        return remote


def check_quantity(field: str, quantity: int, least: int = 1) -> None:
    if not least <= quantity <= QUANTITY_MAX:
        raise InvalidArgument(field, f"{quantity} is not within {least} to {QUANTITY_MAX:,}")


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
    channel: str = ""
    allocation: Mapping[str, Mapping[str, int]] = {}
    """Product -> warehouse -> units. Empty until allocated, or if all came from the default."""

    @property
    def is_over(self) -> bool:
        """Whether the reservation is in a final state."""
        return self.state not in (ReservationState.HOLDING, ReservationState.HELD)

    def require_valid(self, reservation_id: str) -> Reservation:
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
        check_quantity("lines.quantity", quantity)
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
