"""A new owner copies from old owners that have the joint epoch."""

from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from fakes.fixed_governor import CountedJob

from dynamo.component import OnDurable
from dynamo.config import TableConfig
from dynamo.membership.topology import Topology
from dynamo.messages.events import Send
from dynamo.messages.kv import REPLICA_PAGE, ReplicaPage, ReplicaScan
from dynamo.model.schema import NO_SCHEMA
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import DISK_FULL
from dynamo.repair.handoff.copy_plan import CopyPlan
from dynamo.repair.handoff.transfers import COPIED, LEAVER_WAIT_MS, Transfers, decode_copied
from dynamo.repair.recovery.rebuild import SCAN_TIMEOUT_MS, SCANS_MAX
from dynamo.ring.ring import Member, Ring
from dynamo.storage.memory.engine import MemoryEngine

NAMES = tuple(NodeId(f"n{number}") for number in range(1, 6))
OLD, NEW = NAMES[:3], NAMES[3]
P0 = PartitionId(0)
ONE = TableConfig("one", TableId(1), 3, 2, 2)
ALONE = TableConfig("alone", TableId(2), 1, 1, 1)


def ring(*owners: NodeId, partitions: int = 1) -> Ring:
    """Every partition lists these first, then the others."""
    listed = (*owners, *(name for name in NAMES if name not in owners))
    members = tuple(Member(name, name, "", 1.0) for name in NAMES)
    return Ring(2, partitions, members, (listed,) * partitions, 3)


class ManualSyncStore(MemoryEngine):
    """A store whose writes become durable only on request."""

    full = False

    def refusal(self) -> str | None:
        return DISK_FULL if self.full else None

    def become_durable(self) -> None:
        while (group := self.take_group()) is not None:
            for token in self.synced(group):
                assert isinstance(token, OnDurable)
                token.then(0.0)


def build_plan(me: NodeId, old: Ring, new: Ring, tables: tuple[TableConfig, ...]) -> CopyPlan:
    """All the tables are older than the change."""
    schema = NO_SCHEMA._replace(next_id=max(table.id for table in tables) + 1)
    return CopyPlan(me, Topology(old, new, voters=(), change="", schema=schema), tables)


def build_transfers(
    plan: CopyPlan, store: MemoryEngine, holding: set[NodeId], copied: frozenset[PartitionId]
) -> Transfers:
    """`holding` is the live set of the nodes that have the joint epoch."""
    epochs = SimpleNamespace(holds_change=holding.__contains__, knows_all_tables=lambda: True)
    return Transfers(
        plan,
        store,
        epochs,
        next_id=count(4, 4).__next__,
        pack_leaves=lambda source, partition: None,
        copied=copied,
    )


class JoiningNode:
    """Transfers of a node that takes the place of n1."""

    def __init__(
        self,
        *tables: TableConfig,
        partitions: int = 1,
        copied: frozenset[PartitionId] = frozenset(),
        is_leaving: bool = False,
    ) -> None:
        target = ring(NEW, *OLD[1:], partitions=partitions)
        if is_leaving:
            target = Ring(2, partitions, target.members[1:], ((NEW, *OLD[1:], NAMES[4]),), 3)
        self.holding, self.up, self.store = set(OLD), set(OLD), ManualSyncStore()
        old = ring(*OLD, partitions=partitions)
        plan = build_plan(NEW, old, target, tables or (ONE,))
        self.transfers = build_transfers(plan, self.store, self.holding, copied)
        self.transfers.on_copied = lambda partition, sources: None
        self.now_ms = 0.0
        self.requests: list[tuple[NodeId, ReplicaScan]] = []

    def advance(self, ms: float = 0.0) -> None:
        self.now_ms += ms
        self._take(self.transfers.advance(self.up, self.now_ms))

    def page(self, node: NodeId, whole: bool = True) -> None:
        """The node answers its newest scan with a last page."""
        id = next(scan.id for to, scan in reversed(self.requests) if to == node)
        page = ReplicaPage(REPLICA_PAGE, id, ((ItemKey(b"k"), b"r"),), True, whole)
        self._take(self.transfers.page(node, page, self.now_ms))
        self.advance()

    def stored_progress(self, epoch: int = 2) -> frozenset[PartitionId]:
        """What a restart in that epoch would find."""
        return decode_copied(self.store.get_meta(COPIED), epoch)

    def _take(self, effects: list[Any]) -> None:
        self.requests += [
            (effect.to, effect.message) for effect in effects if isinstance(effect, Send)
        ]


def test_two_of_three_old_owners_are_copied() -> None:
    joiner = JoiningNode()
    joiner.advance()
    joiner.page(OLD[0])
    assert joiner.stored_progress() == frozenset()
    joiner.page(OLD[1])
    joiner.store.become_durable()
    assert joiner.transfers.lacking() == {}
    assert joiner.transfers.status(0.0) == {"transfers": {"copied": 1, "of": 1}}
    assert joiner.transfers.deadline() is None


def test_progress_counts_when_durable_and_only_in_its_epoch() -> None:
    """If it were reported earlier, a crash could leave a final owner without its data."""
    joiner = JoiningNode()
    joiner.advance()
    joiner.page(OLD[0])
    joiner.page(OLD[1])
    assert joiner.transfers.lacking() == {P0: "is being made durable"}
    joiner.store.become_durable()
    assert joiner.transfers.lacking() == {}
    assert joiner.stored_progress(epoch=2) == {P0}
    assert joiner.stored_progress(epoch=3) == frozenset()


@pytest.mark.parametrize(
    ("fate", "source"), [("catches up", OLD[0]), ("stays frozen", OLD[1]), ("disconnects", OLD[1])]
)
def test_a_leaver_that_learns_the_epoch_last_is_copied_first(fate: str, source: NodeId) -> None:
    """If a call lowered W, the leaver may have the write's only copy."""
    joiner = JoiningNode(is_leaving=True)
    joiner.holding.remove(OLD[0])
    joiner.advance()
    assert joiner.requests == []
    if fate == "catches up":
        joiner.holding.add(OLD[0])
    elif fate == "disconnects":
        joiner.up.remove(OLD[0])
    joiner.advance(LEAVER_WAIT_MS if fate == "stays frozen" else 1)
    assert [node for node, _ in joiner.requests] == [source]


def test_source_must_have_the_joint_epoch() -> None:
    joiner = JoiningNode()
    joiner.holding.clear()
    joiner.advance()
    assert joiner.requests == []
    assert joiner.transfers.lacking() == {
        P0: "0 of 2 sources copied; n1, n2, n3: not linked, or not yet in this epoch"
    }
    joiner.holding.add(OLD[2])
    joiner.advance()
    assert [node for node, _ in joiner.requests] == [OLD[2]]
    joiner.page(OLD[2])
    assert joiner.transfers.lacking()[P0].startswith("1 of 2 sources copied; n1, n2: not linked")


def test_each_table_has_its_own_old_owners() -> None:
    """With N = 1 the only old owner is the one that all writes went to."""
    joiner = JoiningNode(ALONE, ONE)
    joiner.up.remove(OLD[0])
    joiner.advance()
    joiner.page(OLD[1])
    joiner.page(OLD[2])
    assert joiner.transfers.lacking() == {
        P0: "0 of 1 sources copied; n1: not linked, or not yet in this epoch"
    }
    joiner.up.add(OLD[0])
    joiner.advance()
    joiner.page(OLD[0])
    joiner.store.become_durable()
    assert joiner.transfers.lacking() == {}


def test_unchanged_owner_copies_nothing() -> None:
    plan = build_plan(OLD[1], ring(*OLD), ring(NEW, *OLD[1:]), (ONE,))
    staying = build_transfers(plan, ManualSyncStore(), set(NAMES), frozenset())
    assert staying.total == 0
    assert staying.lacking() == {}


def test_concurrent_scans_are_bounded() -> None:
    joiner = JoiningNode(partitions=4)
    joiner.transfers.job = CountedJob()
    joiner.advance()
    assert len(joiner.requests) == SCANS_MAX
    reasons = list(joiner.transfers.lacking().values())
    assert reasons == ["copies from n1"] * 2 + ["waits for its turn, 2 at a time"] * 2


def test_a_full_store_waits() -> None:
    joiner = JoiningNode()
    joiner.store.full = True
    joiner.advance()
    assert joiner.requests == []
    assert joiner.transfers.lacking() == {P0: "the store is full"}


def test_scan_times_out() -> None:
    joiner = JoiningNode()
    joiner.advance()
    joiner.advance(SCAN_TIMEOUT_MS + 1)
    assert len(joiner.requests) == 2


def test_restart_resumes() -> None:
    joiner = JoiningNode(partitions=3, copied=frozenset({P0, PartitionId(2)}))
    joiner.advance()
    assert [scan.partition for _, scan in joiner.requests] == [1]
    assert joiner.transfers.total == 3


def test_a_rebuilding_source_does_not_count() -> None:
    joiner = JoiningNode()
    joiner.advance()
    joiner.page(OLD[0], whole=False)
    joiner.page(OLD[1])
    assert P0 in joiner.transfers.lacking()
