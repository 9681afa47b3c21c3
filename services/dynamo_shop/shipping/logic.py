"""A parcel: what it costs to send, and the states that a carrier reports.

CREATED ─▶ IN_TRANSIT ─▶ DELIVERED          CREATED ─▶ CANCELLED

Reports come late, twice and out of order: a parcel only ever goes on, never back.
"""

import hashlib
from collections.abc import Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from dynamo_shop.domain.errors import Full, Precluded, Refused, Unreadable
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import Money

COST = Money.of("USD", "8.99")
LINES_MAX = 500
"""As many as a cart has."""
ID_HEX = 16

_FORMAT = 1


class State(IntEnum):
    """In the order in which they come; the values are those of `shop.v1.ShipmentState`."""

    CREATED = 1
    IN_TRANSIT = 2
    DELIVERED = 3
    CANCELLED = 4


class Shipment(NamedTuple):
    """One parcel."""

    shipment_id: str
    state: State
    lines: tuple[tuple[str, int], ...] = ()
    """(product, quantity)"""


def cost_of(lines: Sequence[object]) -> Money:
    """What sending so many lines costs: the same everywhere, nothing for nothing."""
    return COST if lines else Money("USD", 0)


def tracking_id_of(shipment_id: str) -> str:
    """What a customer follows a parcel by; it tells nothing about the order."""
    return f"t{hashlib.sha256(shipment_id.encode()).hexdigest()[:ID_HEX]}"


def created(known: Shipment | None, shipment_id: str, lines: Sequence[tuple[str, int]]) -> Shipment:
    """The parcel, once for one id. Raises Refused, Full, Precluded."""
    check_id("shipment_id", shipment_id)
    if not 1 <= len(lines) <= LINES_MAX:
        raise Full(f"{len(lines)} lines are not 1 to {LINES_MAX}")
    for product_id, quantity in lines:
        check_id("lines.product_id", product_id)
        if quantity < 1:
            raise Refused("lines.quantity", f"{quantity} of {product_id!r} cannot be sent")
    wanted = Shipment(shipment_id, State.CREATED, tuple(lines))
    if known is None:
        return wanted
    if known.state is State.CANCELLED:
        raise Precluded("SHIPMENT_CANCELLED", f"shipment {shipment_id!r} was cancelled")
    if known.lines != wanted.lines:
        raise Refused("shipment_id", f"shipment {shipment_id!r} has other goods")
    return known


def cancelled(known: Shipment | None, shipment_id: str) -> Shipment:
    """The parcel, called back; also before it was created. Raises Precluded."""
    if known is None:
        return Shipment(shipment_id, State.CANCELLED)
    if known.state in (State.IN_TRANSIT, State.DELIVERED):
        raise Precluded("SHIPMENT_SENT", f"shipment {shipment_id!r} has left")
    return known._replace(state=State.CANCELLED)


def reported(known: Shipment, state: State) -> Shipment:
    """The parcel after what a carrier says."""
    if known.state is State.CANCELLED or state is State.CANCELLED:
        return known
    return known._replace(state=max(known.state, state))


def as_value(shipment: Shipment) -> list[Any]:
    """What is stored; `from_value` is its inverse."""
    shipment_id, state, lines = shipment
    return [_FORMAT, shipment_id, int(state), [list(line) for line in lines]]


def from_value(value: Any) -> Shipment:
    """The parcel of a stored value. Raises Unreadable."""
    try:
        format, shipment_id, state, lines = value
        pairs = tuple((str(product_id), int(quantity)) for product_id, quantity in lines)
        shipment = Shipment(str(shipment_id), State(state), pairs)
    except (TypeError, ValueError) as error:
        raise Unreadable(f"the table holds what is no shipment: {error}") from error
    if format != _FORMAT:
        raise Unreadable(f"a shipment of format {format!r}; this service reads {_FORMAT}")
    return shipment
