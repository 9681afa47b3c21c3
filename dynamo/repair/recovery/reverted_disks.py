"""Tracks which members are rebuilding on a disk that was reverted to an image.

When every volume is restored from its own snapshot, all but the newest count as rolled back. No
quorum of intact disks remains, but an image has nothing to wait for:

    votes            return by a unanimous epoch, once all members are linked
    plain tables     serve once a partition is *merged* from all of its co-owners
    strong tables    have lost votes, and wait for `dynamo member force`

One node with an empty disk counts as the oldest image, unless it has a quarantined store. A member
that is down may have the only record of a delete or an epoch, so it is awaited.

Invariant: a merged partition stays missing while there is a strong table. It casts no vote, and is
no complete source for a copy or a backup.

See design/repair.md#rolled-back-disks.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Any

import msgpack

from dynamo.component import Component, Handler
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.membership import DISK_LOST, DISK_REVERTED, DiskLost, DiskReverted
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.model.workers import count_nodes, node_of
from dynamo.ports import RecordStore

REVERTED = "reverted disk"
"""Metadata name of the incarnation, its image's intact partitions and the merged ones."""
BOOTSTRAPPED_AGAIN = "bootstrapped again"
"""Metadata name of the incarnation whose image is no snapshot, but a new disk that was started with
`--bootstrap`. It changes only what operators are told."""
CHECK_MS = 200.0
"""How often a reverted node checks whether it has recovered."""


def encode_reverted(
    incarnation: str, intact: Iterable[PartitionId], merged: Iterable[PartitionId] = ()
) -> bytes:
    packed: bytes = msgpack.packb((incarnation, sorted(intact), sorted(merged)))
    return packed


class RevertedDisks(Component):
    """It outlives the kernels."""

    def __init__(
        self,
        me: NodeId,
        incarnation: str,
        store: RecordStore,
        has_recovered: Callable[[], bool],
        is_owner: Callable[[], bool],
    ) -> None:
        """`has_recovered` returns whether this node has its vote and no missing partition.
        `is_owner` returns False while it joins."""
        self._is_owner = is_owner
        self._me, self._incarnation, self._store = me, incarnation, store
        self._has_recovered = has_recovered
        self.members: set[NodeId] = set()
        """The reverted ones among this node and its linked peers."""
        self._lost: dict[NodeId, bool] = {}
        """The members that rebuild without an image, and whether each has a quarantined store."""
        self.has_quarantined_store = False
        """Whether an operator could recover more of this node's data. The runtime sets it."""
        self.mergeable: set[NodeId] = set()
        """`members`, and the workers of one empty node. It is updated in place."""
        self.intact: set[PartitionId] = set()
        """The partitions that were complete when the local image was taken."""
        self.merged: set[PartitionId] = set()
        self._informed: set[NodeId] = set()
        self._due_ms = 0.0
        with suppress(CorruptData):  # The disk then counts as lost.
            if stored := store.get_meta(REVERTED):
                recorded_by, intact, merged = msgpack.unpackb(stored)
                if recorded_by == incarnation:
                    self.members, self.intact, self.merged = {me}, set(intact), set(merged)
        self.is_bootstrapped_again = False
        """Whether the local image is a replacement disk that was bootstrapped."""
        with suppress(CorruptData):
            self.is_bootstrapped_again = store.get_meta(BOOTSTRAPPED_AGAIN) == incarnation.encode()
        self._update_mergeable()

    @property
    def is_reverted(self) -> bool:
        """Whether this node is rebuilding on an image."""
        return self._me in self.members

    def merges_with(self, peer: NodeId) -> bool:
        """Return whether both this node and a peer are rebuilding on images."""
        return peer in self.members and self.is_reverted

    def accepts_source(self, peer: NodeId) -> bool:
        """Return whether this node's merge counts a peer although that is rebuilding."""
        return peer in self.mergeable and self.is_reverted

    def record_merge(self, partition: PartitionId) -> None:
        """Log that a partition is merged, after its records."""
        self.merged.add(partition)
        self._save()

    def follow_epoch(self, *, keeps_ring: bool, keeps_quorums: bool) -> None:
        """Forget what held only for the previous owners. Call it before the epoch is logged."""
        if self.is_reverted and not (keeps_ring and keeps_quorums):
            self.intact.clear()
            if not keeps_ring:
                self.merged.clear()
            self._save()

    def explain_abstention(self) -> str:
        """Return why a merged partition has no vote, with the command that restores it."""
        command = self._name_command(())
        if self.is_bootstrapped_again:
            return f"was bootstrapped again; to give up its old disk's strong writes, run {command}"
        return (
            f"was reverted to a snapshot; to accept the loss of later strong writes, run {command}"
        )

    def explain_wait(self, absent: Collection[NodeId]) -> str:
        """Return how to end a wait for absent members or lost disks; empty if there are none."""
        if absent:
            step = f"start {_name_nodes(absent)}"
        elif quarantined := [member for member, has_store in self._lost.items() if has_store]:
            step = f"run `dynamo-node recover` on {_name_nodes(quarantined)}"
        elif self._lost:
            step = f"if this lasts, restore the volume of {_name_nodes(self._lost)}"
        else:
            return ""
        return (
            f"disks were reverted to snapshots or bootstrapped again: {step}, or give up the "
            f"writes and deletes that are only there with {self._name_command(absent)}"
        )

    def handlers(self) -> dict[type[Any], Handler]:
        return {DiskReverted: self._on_report, DiskLost: self._on_loss}

    def deadline(self) -> float | None:
        return self._due_ms if self.is_reverted or self._me in self._lost else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        self._check_own_loss()  # An empty node may learn only from a new epoch that it is an owner.
        if self.deadline() is None:
            return []
        self._due_ms, has_image = now_ms + CHECK_MS, self.is_reverted
        if self._has_recovered():
            self.members.discard(self._me)
            self._lost.pop(self._me, None)
            self._update_mergeable()
            self.intact.clear()
            self.merged.clear()
            self._store.put_meta(REVERTED, b"")
            peers, self._informed = self._informed, set()
        else:
            peers = up - self._informed
            self._informed |= peers
        report = (
            DiskReverted(DISK_REVERTED, self.is_reverted)
            if has_image
            else DiskLost(DISK_LOST, self._me in self._lost, self.has_quarantined_store)
        )
        return [Broadcast(tuple(sorted(peers)), report)] if peers else []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self.members.discard(node)
        self._informed.discard(node)
        self._lost.pop(node, None)
        self._update_mergeable()
        return []

    def _on_report(self, source: NodeId, message: DiskReverted, now: Instant) -> list[Effect]:
        (self.members.add if message.is_rebuilding else self.members.discard)(source)
        self._check_own_loss()
        self._update_mergeable()
        return []

    def _on_loss(self, source: NodeId, message: DiskLost, now: Instant) -> list[Effect]:
        if message.is_rebuilding:
            self._lost[source] = message.has_quarantined_store
        else:
            self._lost.pop(source, None)
        self._update_mergeable()
        return []

    def _check_own_loss(self) -> None:
        if self.members and self._is_owner() and not (self.is_reverted or self._has_recovered()):
            self._lost[self._me] = self.has_quarantined_store
            self._update_mergeable()

    def _update_mergeable(self) -> None:
        """Two empty disks may have had all copies of a write that is older than every image."""
        self.mergeable.clear()
        self.mergeable.update(self.members)
        if self.members and count_nodes(self._lost) == 1 and not any(self._lost.values()):
            self.mergeable.update(self._lost)

    def _name_command(self, absent: Iterable[NodeId]) -> str:
        return f"`dynamo member force {_name_nodes([*self.members, *self._lost, *absent], ' ')}`"

    def _save(self) -> None:
        self._store.put_meta(REVERTED, encode_reverted(self._incarnation, self.intact, self.merged))


def _name_nodes(members: Iterable[NodeId], separator: str = ", ") -> str:
    return separator.join(sorted({node_of(member) for member in members}))


class CompletePartitions(AbstractSet[PartitionId]):
    """A live view of the readable partitions, without those that are only merged."""

    def __init__(
        self, readable: AbstractSet[PartitionId], is_missing: Callable[[PartitionId], bool]
    ) -> None:
        self._readable, self._is_missing = readable, is_missing

    @classmethod
    def _from_iterable(cls, partitions: Iterable[Any]) -> set[Any]:
        return set(partitions)

    def __contains__(self, partition: Any) -> bool:
        return partition in self._readable and not self._is_missing(partition)

    def __iter__(self) -> Iterator[PartitionId]:
        return (partition for partition in self._readable if not self._is_missing(partition))

    def __len__(self) -> int:
        return sum(1 for _ in self)
