"""The cluster's clock, as a client reads it: for the stamps in operation ids.

    wall = the node's wall clock when it answered + what has passed here since (monotonic)

Nodes refuse a stamp that is too far ahead of them, and `lww` orders by stamps; a client whose own
wall clock is wrong is right all the same, and so is one that asked a node whose clock is wrong, as
soon as it has asked two others. The largest stamp seen is carried into the next
operation, so that a second write is above the first whichever node coordinates it.
"""

import os
from statistics import median_low
from typing import Final

from dynamo.model.hlc import LOGICAL_BITS, SET_BACK_MS, HybridClock
from dynamo.model.types import NodeId, OperationId
from dynamo.records.record import operation_id

AHEAD_MS_MAX: Final = 250
"""Stamps further ahead of the cluster's clock are not carried. Half of what nodes bear
(`skew_ms_max`), lest one node with a wrong clock make this client's writes unwelcome elsewhere."""

FUTURE_MS: Final = 2 * AHEAD_MS_MAX
"""By default nodes refuse operation ids further ahead; see `dynamo_client._requests.future_stamps`."""

ITEMS_AHEAD_MAX: Final = 1024
"""Items of which an own write's stamp is too far ahead to be carried everywhere; beyond, the
oldest is forgotten, and only the order of blind writes to it in an `lww` table is at stake."""

NODES_COMPARED: Final = 5
"""So many nodes' clocks are compared: the last ones asked."""

Item = tuple[int, bytes, bytes]
"""Table, key, sort key."""


class ClusterClock:
    """Stamps and operation ids of one client."""

    __slots__ = (
        "_ahead",
        "_clock",
        "_latest_ms",
        "_offset_ms",
        "_offsets",
        "_sequence",
        "_session",
    )

    def __init__(self) -> None:
        self._clock = HybridClock(AHEAD_MS_MAX)
        self._ahead: dict[Item, int] = {}
        self._offset_ms = 0.0
        self._offsets: dict[NodeId, float] = {}
        self._latest_ms = 0
        self._session = int.from_bytes(os.urandom(8), "big")
        self._sequence = 0

    def learn(self, node: NodeId, wall_ms: int, sent_ms: float, now_ms: float) -> None:
        """A node's wall clock, asked for at `sent_ms` and answered now (monotonic). The middle one
        of those known counts."""
        self._offsets.pop(node, None)
        self._offsets[node] = wall_ms - (sent_ms + now_ms) / 2
        if len(self._offsets) > NODES_COMPARED:
            del self._offsets[next(iter(self._offsets))]
        self._offset_ms = median_low(self._offsets.values())

    def wall_ms(self, now_ms: float) -> int:
        """The cluster's time now, by which values end. It does not go back, so that what this
        client has called ended stays so, unless it had learned something quite wrong."""
        wall_ms = int(now_ms + self._offset_ms)
        if wall_ms > self._latest_ms or self._latest_ms > wall_ms + SET_BACK_MS:
            self._latest_ms = wall_ms
        return self._latest_ms

    def observe(self, stamp: int, now_ms: float) -> None:
        """A stamp that an answer carried."""
        self._clock.observe(stamp, int(now_ms + self._offset_ms))

    def wrote(self, item: Item, stamp: int, now_ms: float) -> None:
        """An own write of `item` has this stamp: the next one gets a higher one, though it
        replaced something written by a clock too far ahead to be followed everywhere."""
        wall_ms = int(now_ms + self._offset_ms)
        self._clock.observe(stamp, wall_ms)
        if self._ahead:
            self._ahead.pop(item, None)
        if stamp > wall_ms + AHEAD_MS_MAX << LOGICAL_BITS:
            self._ahead[item] = stamp
            if len(self._ahead) > ITEMS_AHEAD_MAX:
                del self._ahead[next(iter(self._ahead))]

    def future_stamp(self, item: Item, now_ms: float) -> int:
        """Return the item's stamp after this client's last write if it is too far ahead for an
        operation id, otherwise 0."""
        stamp = self._ahead.get(item, 0)
        return stamp if stamp > int(now_ms + self._offset_ms) + FUTURE_MS << LOGICAL_BITS else 0

    def has_items_ahead(self) -> bool:
        """Whether `future_stamp` can return anything but 0."""
        return bool(self._ahead)

    def operation(self, now_ms: float, ahead_ms: int = 0, item: Item | None = None) -> OperationId:
        """A new operation's id. `ahead_ms` lifts its stamp above a record's floor, and it is
        above those of this client's own writes of `item`, except a `future_stamp`."""
        wall_ms = int(now_ms + self._offset_ms)
        above = (wall_ms + ahead_ms << LOGICAL_BITS) if ahead_ms else 0
        if self._ahead and item is not None and not self.future_stamp(item, now_ms):
            above = max(above, self._ahead.get(item, 0))
        stamp = self._clock.next(wall_ms, above)
        self._sequence = sequence = (self._sequence + 1) & 0xFFFFFFFF
        return operation_id(stamp, self._session, sequence)
