"""Estimates the cluster's time, for the timestamps in operation ids.

    cluster time = local monotonic time + median offset of the nodes' times

Nodes reject timestamps from the future and `lww` orders by them, so the client's own wall clock is
never used. A node reports the cluster time (`dynamo.model.cluster_time`), but one that is cut off
may report a wrong clock, which the other samples outvote. Each timestamp exceeds the highest one
observed, which orders a client's writes across coordinators.

The monotonic clock stops while the machine sleeps or is paused. Nodes therefore report their time
ahead of their responses, and a jump of the local wall clock makes the client sample them again.
"""

import os
from math import inf
from typing import Final

from dynamo.model.hlc import LOGICAL_BITS, SET_BACK_MS, HybridClock
from dynamo.model.types import NodeId, OperationId
from dynamo.model.workers import node_of
from dynamo.operations.key_locks import ItemId as ItemId
from dynamo.records.record import operation_id
from dynamo_client._cluster import system_clocks

AHEAD_MS_MAX: Final = 250
"""Observed timestamps further ahead are ignored. This is half of the nodes' `skew_ms_max`, so that
one fast clock cannot make the other nodes reject this client's writes."""

FUTURE_MS: Final = 2 * AHEAD_MS_MAX
"""By default, nodes reject operation ids further ahead; see `dynamo.records.restamping`."""

ITEMS_AHEAD_MAX: Final = 1024
"""Items whose last timestamp is tracked individually because it is too far ahead. Evicting the
oldest affects only the order of blind writes to it in an `lww` table."""

CHECK_INTERVAL_MS: Final = 1.0
"""The system clocks are read at most this often, which keeps them off a busy client's hot path."""

NODES_COMPARED: Final = 5
"""The median covers this many of the most recently sampled nodes."""


class ClusterClock:
    """Stamps and operation ids of one client."""

    __slots__ = (
        "_check_at_ms",
        "_confirmed",
        "_latest_ms",
        "_offset_ms",
        "_offsets",
        "_sequence",
        "_session",
        "_suspended_s",
        "_wall_offset_ms",
        "is_in_doubt",
        "items_ahead",
        "jumped_ms",
        "stamps",
        "written_ms",
    )

    def __init__(self) -> None:
        self.stamps = HybridClock(AHEAD_MS_MAX)
        self.written_ms: dict[int, float] = {}
        """By table, the monotonic time of this client's latest acknowledged write."""
        self.items_ahead: dict[ItemId, int] = {}
        """The stamps that are too far ahead. While it is empty, no item has a `future_stamp`."""
        self._offset_ms = 0.0
        self._offsets: dict[NodeId, float] = {}
        self._confirmed: set[NodeId] = set()
        self.is_in_doubt = False
        """Whether the latest sample should be compared with those of other nodes."""
        self._latest_ms = 0
        self._session = int.from_bytes(os.urandom(8), "big")
        self._sequence = 0
        self._wall_offset_ms = system_clocks.read_wall_offset_ms()
        self._suspended_s = system_clocks.read_suspended_s()
        self._check_at_ms = -inf
        self.jumped_ms: float | None = None
        """When a jump of the local wall clock was noticed, until the nodes are sampled again."""

    def may_have_paused(self, now_ms: float) -> bool:
        """Return whether the local wall clock has jumped since the nodes were last sampled."""
        if now_ms >= self._check_at_ms:
            self._check_system_clocks(now_ms)
        return self.jumped_ms is not None

    def is_steady(self, now_ms: float) -> bool:
        """The opposite of `may_have_paused`, for any thread: it leaves a jump to that method."""
        if now_ms >= self._check_at_ms:
            if abs(system_clocks.read_wall_offset_ms() - self._wall_offset_ms) > FUTURE_MS:
                return False
            self._check_at_ms = now_ms + CHECK_INTERVAL_MS
        return self.jumped_ms is None

    def follow_report(self, node: NodeId, time_ms: int, now_ms: float) -> bool:
        """Catch up with a node's confirmed time; return whether the two were far apart.

        The report may have been delayed, so it never sets the estimate back.
        """
        self._check_system_clocks(now_ms)
        lead_ms = time_ms - now_ms - max(self._offset_ms, self._offsets.get(node_of(node), -inf))
        if lead_ms > FUTURE_MS:
            self._advance(lead_ms)
        return lead_ms > FUTURE_MS or abs(time_ms - now_ms - self._offset_ms) > SET_BACK_MS

    def learn(
        self, node: NodeId, wall_ms: int, sent_ms: float, now_ms: float, is_confirmed: bool = False
    ) -> None:
        """Record a node's time, sampled between the monotonic `sent_ms` and `now_ms`.

        `is_confirmed`: the node has compared it with other clocks. The workers of a node share one.
        """
        self._check_system_clocks(now_ms)  # so that a sleep is not added to this sample
        offsets, node, offset_ms = self._offsets, node_of(node), wall_ms - (sent_ms + now_ms) / 2
        offsets.pop(node, None)
        offsets[node] = offset_ms
        if len(offsets) > NODES_COMPARED:
            del offsets[next(iter(offsets))]
        others = self._confirmed.intersection(offsets) - {node}
        self._confirmed = others | {node} if is_confirmed else others
        voters = self._confirmed if self._confirmed and len(offsets) < 3 else offsets
        self._offset_ms = sorted([offsets[each] for each in voters])[(len(voters) - 1) // 2]
        is_outlier = abs(offset_ms - self._offset_ms) > SET_BACK_MS
        self.is_in_doubt = is_outlier or (len(offsets) < 3 and not self._confirmed)

    def wall_ms(self, now_ms: float) -> int:
        """Return the cluster time for expiry checks.

        It goes back only after a large correction, so expired values do not reappear.
        """
        if now_ms >= self._check_at_ms:
            self._check_system_clocks(now_ms)
        wall_ms = int(now_ms + self._offset_ms)
        if wall_ms > self._latest_ms or self._latest_ms > wall_ms + SET_BACK_MS:
            self._latest_ms = wall_ms
        return self._latest_ms

    def observe(self, stamp: int, now_ms: float) -> None:
        """Record the timestamp of a response."""
        self.stamps.observe(stamp, int(now_ms + self._offset_ms))

    def wrote(self, item: ItemId, stamp: int, now_ms: float) -> None:
        """Record a write, so that the item's next write is later even if `stamp` is far ahead."""
        wall_ms = int(now_ms + self._offset_ms)
        self.written_ms[item[0]] = now_ms
        if stamp > self.stamps.highest:
            self.stamps.observe(stamp, wall_ms)
        if self.items_ahead:
            self.items_ahead.pop(item, None)
        if stamp > wall_ms + AHEAD_MS_MAX << LOGICAL_BITS:
            self.items_ahead[item] = stamp
            if len(self.items_ahead) > ITEMS_AHEAD_MAX:
                del self.items_ahead[next(iter(self.items_ahead))]

    def future_stamp(self, item: ItemId, now_ms: float) -> int:
        """Return the item's stamp after this client's last write if it is too far ahead for an
        operation id, otherwise 0."""
        stamp = self.items_ahead.get(item, 0)
        return stamp if stamp > int(now_ms + self._offset_ms) + FUTURE_MS << LOGICAL_BITS else 0

    def operation(
        self, now_ms: float, ahead_ms: int = 0, item: ItemId | None = None
    ) -> OperationId:
        """Return a new operation id, later than this client's writes of `item` except for a
        `future_stamp`. `ahead_ms` advances it past a record's low watermark."""
        if now_ms >= self._check_at_ms:
            self._check_system_clocks(now_ms)
        wall_ms = int(now_ms + self._offset_ms)
        above = (wall_ms + ahead_ms << LOGICAL_BITS) if ahead_ms else 0
        if self.items_ahead and item is not None and not self.future_stamp(item, now_ms):
            above = max(above, self.items_ahead.get(item, 0))
        stamp = self.stamps.next(wall_ms, above)
        self._sequence = sequence = (self._sequence + 1) & 0xFFFFFFFF
        return operation_id(stamp, self._session, sequence)

    def _check_system_clocks(self, now_ms: float) -> None:
        self._check_at_ms = now_ms + CHECK_INTERVAL_MS
        wall_offset_ms = system_clocks.read_wall_offset_ms()
        jump_ms = wall_offset_ms - self._wall_offset_ms
        if abs(jump_ms) > FUTURE_MS:
            suspended_s = system_clocks.read_suspended_s()
            self._advance(max(min((suspended_s - self._suspended_s) * 1000, jump_ms), 0.0))
            self._wall_offset_ms, self._suspended_s = wall_offset_ms, suspended_s
            self.jumped_ms = now_ms

    def _advance(self, by_ms: float) -> None:
        self._offset_ms += by_ms
        self._offsets = {node: offset_ms + by_ms for node, offset_ms in self._offsets.items()}
