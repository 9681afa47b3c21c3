"""Messages that replicate local tables between regions (dynamo.regions).

    Shipment ───────────────────▶ ShipmentStored    coordinator to a remote owner
    Shipment ───────────────────▶ CopiesStored      that owner to its co-owners
    HandoffRequest, PullRequest ▶ CatchUpResponse   the two steps of a catch-up
    ShippingReport, Watermark                       periodic, within and between regions

Only the members of a ring with regions send them.
"""

from typing import Any, NamedTuple

from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.registry import Recovery, declare
from dynamo.messages.validation import are_all, are_keyed_rows, are_records, are_rows
from dynamo.model.types import ItemKey, NodeId


def _check_shipment(raw: tuple[Any, ...]) -> bool:
    items = raw[2]
    is_valid = len(items) <= ITEMS_AT_ONCE_MAX and are_keyed_rows(items, (bytes, bytes, bytes))
    return is_valid and all(type(index) is int and 0 <= index < len(items) for index in raw[3])


def _check_stored(raw: tuple[Any, ...]) -> bool:
    return are_all(raw[2], int) and are_all(raw[3], int) and are_records(raw[4])


def _check_sources(raw: tuple[Any, ...]) -> bool:
    return are_all(raw[3], str)


def _check_report(raw: tuple[Any, ...]) -> bool:
    return all(are_rows(rows, (str, int)) for rows in raw[2:7]) and are_all(raw[9], str)


class Shipment(NamedTuple):
    """Records to merge, as in `ReplicaPuts`. A receiver in another region forwards them."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes, bytes], ...]
    counters: tuple[int, ...]
    """Indexes of the items with increments that await confirmation."""
    is_backlog: bool
    """Whether the sender is catching up, so that more will follow."""


SHIPMENT = declare(Shipment, 235, check=_check_shipment, epoch_check=True, recovery=Recovery.REFUSE)


class ShipmentStored(NamedTuple):
    """The items are durable on W owners of this region."""

    kind: int
    id: int
    failed: tuple[int, ...]
    """Indexes of the items that are not."""
    incomplete: tuple[int, ...]
    """Indexes of the `counters` that an owner lacks, or stored while it was rebuilding."""
    merged: tuple[tuple[ItemKey, bytes], ...]
    """The records of the `counters` for which an owner held other writes."""


SHIPMENT_STORED = declare(ShipmentStored, 236, check=_check_stored)


class CopiesStored(NamedTuple):
    """Like `ShipmentStored` for this node alone, in response to a forwarded shipment."""

    kind: int
    id: int
    failed: tuple[int, ...]
    incomplete: tuple[int, ...]
    merged: tuple[tuple[ItemKey, bytes], ...]


COPIES_STORED = declare(CopiesStored, 242, check=_check_stored)


class ShippingReport(NamedTuple):
    """A node's progress, for the other members of its region."""

    kind: int
    epoch: int
    shipped: tuple[tuple[str, int], ...]
    """By region: the wall time before which all that this node acknowledged is there, or 0."""
    received: tuple[tuple[str, int], ...]
    """By region: the watermark from there."""
    shipped_bounds: tuple[tuple[str, int], ...]
    """Like `shipped`, but 0 while a lost backlog's writes may be on a member that was away."""
    received_bounds: tuple[tuple[str, int], ...]
    """By region: the bound from there."""
    unlinked: tuple[tuple[NodeId, int], ...]
    """The region's members without a link to this node, each with a number that identifies this
    period without one."""
    is_rebuilding: bool
    at_ms: int
    """The time of this report, on the slowest known clock."""
    hinted: tuple[NodeId, ...]
    """The owners for which this node holds hints."""


SHIPPING_REPORT = declare(ShippingReport, 237, check=_check_report)


class Watermark(NamedTuple):
    """The watermark and the bound from the sender's region to the receiver's."""

    kind: int
    watermark_ms: int
    bound_ms: int


WATERMARK = declare(Watermark, 238)


class HandoffRequest(NamedTuple):
    """Respond once this node is not rebuilding and holds no hint for any of `sources`."""

    kind: int
    id: int
    epoch: int
    sources: tuple[NodeId, ...]


HANDOFF_REQUEST = declare(HandoffRequest, 239, check=_check_sources)


class PullRequest(NamedTuple):
    """Respond once anti-entropy has made durable here what `sources` held when it first arrived."""

    kind: int
    id: int
    epoch: int
    sources: tuple[NodeId, ...]


PULL_REQUEST = declare(PullRequest, 240, check=_check_sources)


class CatchUpResponse(NamedTuple):
    kind: int
    id: int


CATCH_UP_RESPONSE = declare(CatchUpResponse, 241)
