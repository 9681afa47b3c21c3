"""What the earlier rings mean for stream cursors (model.cursor_progress) and for copied data.

From protocol 17 on, each epoch carries its history. Before that, a process derives it from the
epochs that it adopts, and assumes the worst about the time before its start and any skipped epoch.
"""

from collections.abc import Iterable
from functools import cache
from typing import Any, NamedTuple

from dynamo.model.cursors import FormerLog
from dynamo.model.placements import Placement
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId
from dynamo.model.workers import count_nodes, node_of
from dynamo.ring.joint import Rings, is_bulk_change, leaving
from dynamo.ring.ring import Ring

FORMER_LOGS_MAX = 64
"""The nodes whose former logs are remembered. A few suffice to end a stream that needs them."""


class RingHistory(NamedTuple):
    since: int = 0
    """A stream that was drained in this epoch or later needs only the owners in the ring."""
    previous_since: int = 0
    """The same before the last change of the owners."""
    endangered: tuple[int, ...] = ()
    """The tables whose streams may need the logs of the members that this change removed."""
    bulk_epoch: int = -1
    """No change that ended after this epoch has added or removed several nodes."""
    change_epoch: int = 0
    """Every epoch from this one on belongs to the change under way, whatever its target was."""
    absent: tuple[NodeId, ...] = ()
    """The members that were unreachable when that change began."""
    wiped: tuple[NodeId, ...] = ()
    """The members that have returned on another disk since then."""
    removed: tuple[NodeId, ...] = ()
    """The members that the last change of the owners removed."""
    former: tuple[FormerLog, ...] | None = None
    """The latest log of each node that is gone, oldest first; None before V_FORMER_LOGS."""

    @staticmethod
    def assume(base_epoch: int, *, has_moved: bool) -> RingHistory:
        """Return the history of an epoch whose predecessors are unknown."""
        if not has_moved:
            return RingHistory()
        return RingHistory(base_epoch, base_epoch, (), base_epoch - 1, base_epoch)

    @staticmethod
    def from_value(value: Any) -> RingHistory:
        """Parse the msgpack form. Raises TypeError or ValueError."""
        since, previous, endangered, bulk, change, absent, wiped, removed, *rest = value
        tables = tuple(map(int, endangered))
        nodes = _parse_nodes(absent), _parse_nodes(wiped), _parse_nodes(removed)
        history = RingHistory(int(since), int(previous), tables, int(bulk), int(change), *nodes)
        if not rest:
            return history
        logs = (FormerLog(NodeId(str(node)), str(region), int(at)) for node, region, at in rest[0])
        return history._replace(former=tuple(logs))

    def to_value(self) -> tuple[object, ...]:
        """Return the msgpack form. Without `former`, it is the same as in protocol 18."""
        return self[:-1] if self.former is None else self

    def add_former(self, members: Iterable[NodeId], ring: Ring, epoch: int) -> RingHistory:
        """Record that the logs of some members of `ring` are gone from this epoch on."""
        if self.former is None:
            return self
        logs = {node_of(log.member): log for log in self.former}
        for member in members:
            region = ring.region_of(member)
            logs.pop(node_of(member), None)
            logs[node_of(member)] = FormerLog(member, region.name if region else "", epoch)
        return self._replace(former=tuple(logs.values())[-FORMER_LOGS_MAX:])

    def advance(
        self,
        before: Rings,
        after: Rings,
        tables: Iterable[TableConfig],
        *,
        handover_epoch: int,
        down: Iterable[NodeId],
    ) -> RingHistory:
        """Return the history of the epoch that directly follows. Its number may be forced.

        `handover_epoch` is the first in which a bulk change could hand streams over; 0 for none.
        """
        ring, target, epoch = before.ring, before.target, after.epoch
        if after.ring.owners == ring.owners:
            if (target is not None and target != ring) or after.target is None:
                return self
            return self._replace(change_epoch=epoch, absent=tuple(sorted(down)), wiped=())
        if target is None or after.ring.owners != target.owners:  # an eviction
            history = RingHistory.assume(epoch, has_moved=True)
            if target is None or after.target in (None, after.ring):
                return history
            return history._replace(  # The change continues.
                change_epoch=self.change_epoch, absent=self.absent, wiped=self.wiped
            )
        is_bulk = is_bulk_change(ring, target)
        return RingHistory(
            # During a bulk change, a stream counts as drained only once it has been handed over.
            handover_epoch if is_bulk and handover_epoch and epoch == before.epoch + 1 else epoch,
            self.since,
            tuple(table.id for table in list_endangered(ring, target, tables)),
            before.epoch if is_bulk else self.bulk_epoch,
            removed=leaving(ring, target),
        )


def _parse_nodes(value: Any) -> tuple[NodeId, ...]:
    return tuple(NodeId(str(node)) for node in value)


def list_endangered(ring: Ring, target: Ring, tables: Iterable[TableConfig]) -> list[TableConfig]:
    """Return the tables for which a change can end a stream that was not drained meanwhile.

    A write is in the logs of W old owners, which may all leave. With W=1, streams rely on repair
    anyway, so one owner that stays suffices. The versions of a strong item cannot be proved
    complete once any majority has left. A stream of a local table cannot read the logs of members
    that it does not know yet.
    """
    leavers, members = {*leaving(ring, target)}, {*ring.names}

    @cache
    def is_endangered(n: Placement, w: int, is_strong: bool, is_local: bool) -> bool:
        if not (leavers or is_local):
            return False
        for lists in {*zip(ring.list_primaries(n), target.list_primaries(n), strict=True)}:
            old, new = map(set, lists)
            if is_strong and old & leavers and count_nodes(leavers) >= w:
                return True
            if len(old & leavers) >= (w if old.isdisjoint(new) else max(w, 2)):
                return True
            if is_local and len(new & members) < (w if is_strong else 1):
                return True
        return False

    return [
        table
        for table in tables
        for is_local in [bool(table.regions) and not table.is_global]
        if any(
            is_endangered(n, table.w_least, table.is_strong, is_local) for n in table.quorum_groups
        )
    ]
