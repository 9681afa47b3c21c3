"""Copies the partitions that this node gains in a ring change from N-W+1 of their old owners.

`CopyPlan` says which partitions those are, and the scans of `Rebuild` read them. A source must have
persisted the joint epoch; until then it accepts old-ring writes that a scan could miss. Writes of
the joint epoch reach the new owner directly. Progress is logged after the records, so a restart
resumes the transfer.

A table that is created meanwhile has only joint writes, so finished partitions stay finished. The
others include it, because an earlier incarnation of this node may have lost such writes.

A write may skip the new owners while the change is pending or has another target. After any such
epoch, the partitions that were copied are *kept*: each source sends only its `differences`.

In a resize, only the resized tables are copied, and by the remaining owners too.

Copying pauses before it takes the headroom for clients' writes, unless the change frees space here.
The replacement of a dead member even uses part of the reserve, because tombstone GC waits for it.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from functools import partial
from typing import Any, Protocol

from dynamo.component import Decision, OnDurable
from dynamo.messages.kv import (
    DIFFERENCE_SCAN,
    REGISTER_SCAN,
    DifferenceScan,
    PackedLeaves,
    RegisterScan,
)
from dynamo.messages.registry import Message
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import MEMORY_FULL, RecordStore
from dynamo.repair.handoff.copy_plan import CopyPlan
from dynamo.repair.recovery.rebuild import SCANS_MAX, Rebuild, decode_partitions, encode_partitions
from dynamo.ring.joint import must_copy
from dynamo.ring.ring import Ring

COPIED = "copied partitions"
"""Metadata name of the epoch in which the copying began, followed by the copied partitions."""
KEPT = "kept partitions"
"""The same for the partitions that had been copied before that epoch."""
PAUSED = "copying is paused to leave disk space for writes; free some, or undo the change"
EPOCH_BYTES = 8
LEAVER_WAIT_MS = 5000.0
"""How long copying waits for a linked leaving member to persist the epoch. If a call lowered W,
it may have the write's only copy. Raising it lets a frozen member delay its removal longer."""
PAGE_ROOM_BYTES = 2 << 20
"""The disk space that is set aside for each page in flight."""


class EpochStatus(Protocol):
    """Implemented by `ReconfigurationManager`."""

    def holds_change(self, node: NodeId) -> bool:
        """Return whether a node has persisted the joint epoch."""

    def knows_all_tables(self) -> bool:
        """Return whether no earlier incarnation can have stored a table that this one lacks."""


class Transfers(Rebuild):
    """The partitions that this node gains and has not yet copied."""

    pace = Rebuild.pace._replace(kind="transfers", share_min=0.3)
    """Slower than a rebuild, because the old owners keep their copies meanwhile."""

    def __init__(
        self,
        plan: CopyPlan,
        store: RecordStore,
        epochs: EpochStatus,
        *,
        next_id: Callable[[], int],
        pack_leaves: Callable[[NodeId, PartitionId], PackedLeaves | None],
        copied: frozenset[PartitionId] = frozenset(),
        kept: frozenset[PartitionId] = frozenset(),
    ) -> None:
        """`pack_leaves` returns None for a source that cannot send differences. `copied` and
        `kept` are the progress from before a restart."""
        super().__init__(
            plan.me,
            plan.old,
            tables=(),
            missing=plan.gained - copied,
            next_id=next_id,
            has_room=self._has_room_for_page,
            holds=self._holds_change,
            lost=plan.epoch.lost,
        )
        self._plan = plan
        self._store = store
        self._epochs = epochs
        self._pack_leaves = pack_leaves
        self.only_tables = tuple(resize.table for resize in plan.resizes)
        """The strong tables to copy; empty for the whole partition."""
        self.gained = plan.gained
        self.total = len(plan.gained)
        self.done = plan.gained & copied
        self._syncing: set[PartitionId] = set()
        """Partitions that are copied, but not yet durably."""
        self._kept = plan.gained & kept
        self._up: set[NodeId] = set()
        """The linked nodes that have persisted the joint epoch."""
        self._leaving = plan.leavers - plan.epoch.lost
        self._late_leavers = frozenset[NodeId]()
        self._unlinked_leavers = frozenset[NodeId]()
        self._began_ms: float | None = None
        self._may_begin = True

    def keep_finished(self, previous: Transfers) -> None:
        """Take over the partitions that the previous kernel has copied."""
        self._began_ms = previous._began_ms
        self.done, syncing = self.gained & previous.done, self.gained & previous._syncing
        for partition in self.done | syncing:
            del self._copied[partition]
        self._log_progress(syncing)

    def keep_copied(self, previous: Transfers) -> None:
        """Keep what an earlier epoch of the same ring change has copied for the same tables."""
        copied = (previous._kept | previous.done | previous._syncing) & self.gained
        self._kept = frozenset(
            at
            for at in copied
            if self._plan.list_placements(at) <= previous._plan.list_placements(at)
        )
        self._store.put_meta(KEPT, self._encode_progress(self._kept))

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        self._up = {node for node in up if self._holds_epoch(node)}
        if self._began_ms is None:
            self._began_ms = now_ms
        is_waiting = now_ms - self._began_ms < LEAVER_WAIT_MS
        self._late_leavers = self._leaving & (up - self._up) if is_waiting else frozenset()
        unlinked = frozenset() if is_waiting or not self._plan.new_moves else self._leaving - up
        self._needs_recount |= unlinked != self._unlinked_leavers
        self._unlinked_leavers = unlinked
        self._may_begin = self._epochs.knows_all_tables()
        return super().advance(self._up, now_ms)

    def _pick_source(self, partition: PartitionId, up: set[NodeId], now_ms: float) -> NodeId | None:
        if not self._may_begin:
            return None
        if any(self._late_leavers.intersection(at) for at, _ in self._required_sources(partition)):
            return None
        return super()._pick_source(partition, up, now_ms)

    def lacking(self) -> dict[PartitionId, str]:
        """Return the partitions that are not durably copied yet, each with the reason."""
        syncing = dict.fromkeys(sorted(self._syncing), "is being made durable")
        return {partition: self._reason(partition) for partition in self._copied} | syncing

    def is_needed(self, partition: PartitionId, ring: Ring, tables: Container[TableId]) -> bool:
        """Return whether `ring` makes this node a new owner of a partition in one of `tables`."""
        return any(
            must_copy(
                self._me,
                self._ring.preference_list(partition, n),
                ring.preference_list(partition, n),
            )
            for table in self._plan.tables
            if table.id in tables
            for n in table.quorum_groups
        )

    def status(self, now_ms: float) -> dict[str, Any]:
        paused = {"paused": True} if self._copied and self._lacks_headroom() else {}
        return {"transfers": {"copied": len(self._kept | self.done), "of": self.total, **paused}}

    def _holds_change(self, node: NodeId) -> bool:
        """No source counts while the change is pending, because writes then skip the new owners."""
        return not self._plan.epoch.is_pending and self._epochs.holds_change(node)

    def _has_room_for_page(self) -> bool:
        refusal = self._store.refusal()
        if refusal is None:
            return not self._lacks_headroom(len(self._scans) * PAGE_ROOM_BYTES)
        if self._replaces_dead() and self._store.has_repair_reserve():
            return True
        if refusal == MEMORY_FULL:
            return False
        return self._plan.is_small or (self._plan.is_lowering and self._store.has_reserve())

    def _replaces_dead(self) -> bool:
        """Return whether this node joins while a member that it cannot copy from leaves."""
        is_joining = self._me not in self._plan.old.names
        return is_joining and not self._plan.leavers <= self._up

    def _lacks_headroom(self, in_flight_bytes: int = 0) -> bool:
        if self._replaces_dead():
            return False
        return self._plan.keeps_headroom and self._store.copy_room_bytes() <= in_flight_bytes

    def _on_complete(self, partition: PartitionId) -> list[Decision]:
        self._log_progress(frozenset([partition]))
        return []

    def _log_progress(self, copied: frozenset[PartitionId]) -> None:
        """Log the completion after the partitions' records."""
        self._syncing |= copied
        value = self._encode_progress(self.done | self._syncing)
        self._store.put_meta(COPIED, value, OnDurable(partial(self._on_durable, copied)))

    def _encode_progress(self, partitions: frozenset[PartitionId]) -> bytes:
        listed = encode_partitions(tuple(sorted(partitions)))
        return self._plan.epoch.copy_start.epoch.to_bytes(EPOCH_BYTES, "big") + listed

    def _on_durable(self, copied: frozenset[PartitionId], now_ms: float) -> list[Decision]:
        self._syncing -= copied
        self.done |= copied
        return []

    def _required_sources(self, partition: PartitionId) -> Iterator[tuple[Sequence[NodeId], int]]:
        plan = self._plan
        for move in plan.moves:
            if not plan.must_copy(partition, move):
                continue
            old = plan.old.preference_list(partition, move.before)
            new = plan.new.preference_list(partition, move.after)
            # Departing owners first: their data will soon be unavailable.
            others = sorted((node for node in old if node != self._me), key=new.__contains__)
            if move in plan.new_moves:  # A dead node must not block its removal.
                others = [node for node in others if node not in self._unlinked_leavers]
            yield others, min(max(len(old) - move.w + 1, 1), len(others))

    def _build_scan(
        self, id: int, source: NodeId, partition: PartitionId, after: ItemKey
    ) -> Message:
        if self.only_tables:
            return RegisterScan(REGISTER_SCAN, id, partition, after, self.only_tables)
        pack = self._pack_leaves if partition in self._kept else None
        if pack and (leaves := pack(source, partition)):
            return DifferenceScan(DIFFERENCE_SCAN, id, partition, after, leaves)
        return super()._build_scan(id, source, partition, after)

    def _reason(self, partition: PartitionId) -> str:
        """Return why a partition is not copied yet."""
        if self._lacks_headroom():
            return PAUSED
        for scan in self._active_scans():
            if scan.partition == partition:
                return f"copies from {scan.node}"
        if self._store.refusal() is not None and not self._has_room():
            return "the store is full"
        for sources, needed in self._required_sources(partition):
            copied = [node for node in sources if node in self._copied[partition]]
            available = [node for node in sources if node in self._up]
            corrupt = sorted(self._partial.get(partition, set()).difference(copied))
            if len(copied) < needed and set(available) <= {*copied, *corrupt}:
                damage = f"{', '.join(corrupt)}: corrupt records; " if corrupt else ""
                lost = ", ".join(node for node in sources if node not in self._up)
                return (
                    f"{len(copied)} of {needed} sources copied; {damage}"
                    f"{lost}: not linked, or not yet in this epoch"
                )
        if not self._may_begin:
            return "waits for a majority of the members to confirm the epoch"
        return f"waits for its turn, {max(SCANS_MAX, len(self._active_scans()))} at a time"


def decode_copied(value: bytes | None, epoch: int) -> frozenset[PartitionId]:
    """Return the copied partitions; none if the progress is from another epoch."""
    if not value or int.from_bytes(value[:EPOCH_BYTES], "big") != epoch:
        return frozenset()
    return decode_partitions(value[EPOCH_BYTES:])
