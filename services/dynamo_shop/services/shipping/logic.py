"""Shipment states.

    CREATED ─▶ IN_TRANSIT ─▶ DELIVERED          CREATED ─▶ CANCELLED

Carrier reports may be late, duplicated or reordered, so the state only moves forward.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    MalformedRecord,
    UnsupportedFormat,
)
from dynamo_shop.domain.ids import check_id

LINES_MAX = 500
"""Matches the cart limit."""

_FORMAT = 1


class ShipmentState(IntEnum):
    """In order of progress; the values match `shop.v1.ShipmentState`."""

    CREATED = 1
    IN_TRANSIT = 2
    DELIVERED = 3
    CANCELLED = 4


class Shipment(NamedTuple):
    shipment_id: str
    state: ShipmentState
    lines: tuple[tuple[str, int], ...] = ()
    """(product, quantity)"""
    option: str = ""
    carrier: str = ""
    """Chosen at creation, so that retries and cancellations reach the same carrier."""


def create_shipment(
    current: Shipment | None, shipment_id: str, lines: Sequence[tuple[str, int]], option: str = ""
) -> Shipment:
    """Validate and create a shipment, or return the existing one on a retry."""
    check_id("shipment_id", shipment_id)
    if option:
        check_id("option", option)
    if not 1 <= len(lines) <= LINES_MAX:
        raise LimitExceeded(f"a shipment needs 1 to {LINES_MAX} lines, got {len(lines)}")
    for product_id, quantity in lines:
        check_id("lines.product_id", product_id)
        if quantity < 1:
            raise InvalidArgument(
                "lines.quantity", f"quantity of {product_id!r} must be positive, got {quantity}"
            )
    requested = Shipment(shipment_id, ShipmentState.CREATED, tuple(lines), option)
    if current is None:
        return requested
    if current.state is ShipmentState.CANCELLED:
        raise FailedPrecondition("SHIPMENT_CANCELLED", f"shipment {shipment_id!r} was cancelled")
    if current.lines != requested.lines:
        raise InvalidArgument(
            "shipment_id", f"shipment {shipment_id!r} has different lines; use a new id"
        )
    return current


def cancel_shipment(current: Shipment | None, shipment_id: str) -> Shipment:
    """Cancel a shipment that has not left, even one that does not exist yet."""
    if current is None:
        return Shipment(shipment_id, ShipmentState.CANCELLED)
    if current.state in (ShipmentState.IN_TRANSIT, ShipmentState.DELIVERED):
        raise FailedPrecondition(
            "SHIPMENT_SENT", f"shipment {shipment_id!r} has left and cannot be cancelled"
        )
    return current._replace(state=ShipmentState.CANCELLED)


def apply_report(current: Shipment, state: ShipmentState) -> Shipment:
    if current.state is ShipmentState.CANCELLED or state is ShipmentState.CANCELLED:
        return current
    return current._replace(state=max(current.state, state))


def as_value(shipment: Shipment) -> list[Any]:
    """Without an option, the value is the one that release 0.1.0 reads."""
    shipment_id, state, lines, option, carrier = shipment
    value = [_FORMAT, shipment_id, int(state), [list(line) for line in lines]]
    return [*value, option, carrier] if option else value


def from_value(value: Any) -> Shipment:
    try:
        format, shipment_id, state, lines, *booking = value
        pairs = tuple((str(product_id), int(quantity)) for product_id, quantity in lines)
        shipment = Shipment(str(shipment_id), ShipmentState(state), pairs, *map(str, booking))
    except (TypeError, ValueError) as error:
        raise MalformedRecord("shipment", error) from error
    if format != _FORMAT:
        raise UnsupportedFormat("shipment", format)
    return shipment
