"""What one node must copy in a joint epoch, and how much of its disk the copy may use.

The plan follows from the epoch alone. `transfers` carries it out.
"""

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from dynamo.config import TableConfig
from dynamo.model.placements import Placement
from dynamo.model.schema import CopyStart, Schema
from dynamo.model.system_tables import SHARED_REGISTERS
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.joint import leaving, must_copy
from dynamo.ring.ring import Ring
from dynamo.ring.space import count_moves, is_relieved


class JointEpoch(Protocol):
    """Implemented by `dynamo.membership.topology`, which describes each field."""

    @property
    def ring(self) -> Ring: ...

    @property
    def target(self) -> Ring | None: ...

    @property
    def schema(self) -> Schema: ...

    @property
    def copy_start(self) -> CopyStart: ...

    @property
    def lost(self) -> frozenset[NodeId]: ...

    @property
    def is_pending(self) -> bool: ...


class TableMove(NamedTuple):
    """How the owners of some tables change. The placements differ only in a resize."""

    before: Placement
    """Their placement in the old ring."""
    after: Placement
    """Their placement in the new ring."""
    w: int
    """The least number of old owners that have an acknowledged write."""


class CopyPlan:
    def __init__(self, me: NodeId, epoch: JointEpoch, tables: tuple[TableConfig, ...]) -> None:
        """`tables` are those of the epoch, as this node's region uses them."""
        assert epoch.target is not None, "the epoch is not joint"
        self.me = me
        self.epoch = epoch
        self.tables = tables
        self.old = epoch.ring
        self.new = epoch.target
        self.leavers = frozenset(leaving(self.old, self.new))
        self.resizes = epoch.schema.resizes
        self._recopied = {each.before for each in self.resizes if each.is_recopy}
        self.moves = sorted(self._list_moves())
        self.new_moves = self._list_new_moves()
        self.gained = self._list_gained()
        self._counts = [
            count_moves(self.old, move.before, self.new, move.after) for move in self.moves
        ]
        self.is_small = self._resizes_only_small_tables()
        """A full disk admits such a copy, because no node frees space while the resize lasts."""
        self.is_lowering = self._only_lowers_n()
        """So does a lower N: the remaining owners copy only the writes that they have missed."""
        self.keeps_headroom = not (self.is_small or is_relieved(me, self._counts))
        """Whether copying must leave the disk's headroom to clients' writes."""

    def must_copy(self, partition: PartitionId, move: TableMove) -> bool:
        """Return whether this node needs a partition's data for the tables of `move`."""
        old = self.old.preference_list(partition, move.before)
        new = self.new.preference_list(partition, move.after)
        return must_copy(self.me, old, new, move.before in self._recopied)

    def list_placements(self, partition: PartitionId) -> set[Placement]:
        """Return the old placements with which the new ring makes this node an owner."""
        placements = {move.before for move in self.moves}
        return {n for n in placements if self.me in self.new.preference_list(partition, n)}

    def _list_moves(self) -> set[TableMove]:
        """A resize moves only the resized tables, and a ring change moves all."""
        if self.resizes:
            return {TableMove(each.before, each.after, each.w) for each in self.resizes}
        return _list_ring_moves(self.tables)

    def _list_new_moves(self) -> set[TableMove]:
        """Return the moves that only the tables created during the change have."""
        if self.resizes:
            return set()
        older = [table for table in self.tables if table.id < self.epoch.copy_start.next_id]
        return _list_ring_moves(self.tables) - _list_ring_moves(older)

    def _list_gained(self) -> frozenset[PartitionId]:
        """Return the partitions to copy. A sole old owner has no source, and needs none."""
        gained: set[PartitionId] = set()
        for move in self.moves:
            lists = self.old.list_primaries(move.before), self.new.list_primaries(move.after)
            pairs = list(zip(*lists, strict=True))
            is_recopy = move.before in self._recopied
            copied = {
                (old, new)
                for old, new in set(pairs)
                if self.me in new and old != (self.me,) and must_copy(self.me, old, new, is_recopy)
            }
            gained.update(PartitionId(at) for at, pair in enumerate(pairs) if pair in copied)
        return frozenset(gained)

    def _resizes_only_small_tables(self) -> bool:
        return bool(self.resizes) and all(each.name in SHARED_REGISTERS for each in self.resizes)

    def _only_lowers_n(self) -> bool:
        return bool(self.resizes) and all(each.gives and not each.takes for each in self._counts)


def _list_ring_moves(tables: Sequence[TableConfig]) -> set[TableMove]:
    return {
        TableMove(group, group, table.w_least) for table in tables for group in table.quorum_groups
    }
