"""Tracks which members are rebuilding on a disk that was reverted to an image (decision 070).

When every volume is restored from its own snapshot, all but the newest count as rolled back. No
quorum of intact disks remains, but unlike an empty disk, an image has nothing to wait for:

    votes            return by a unanimous epoch, once all members are linked
    plain tables     serve once a partition is *merged* from all of its co-owners
    strong tables    have lost votes, and wait for `dynamo member force`

Invariant: a merged partition stays missing while there is a strong table. It casts no vote, and is
no complete source for a copy or a backup.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import suppress
from typing import Any

import msgpack

from dynamo.component import Component, Handler
from dynamo.errors import CorruptData
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.membership import DISK_REVERTED, DiskReverted
from dynamo.model.types import Instant, NodeId, PartitionId
from dynamo.model.workers import node_of
from dynamo.ports import RecordStore
from dynamo.protocol import PROTOCOL_14, PROTOCOL_MIN

REVERTED = "reverted disk"
"""Metadata name of the incarnation, its image's intact partitions and the merged ones."""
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
        link_versions: Mapping[NodeId, int],
        has_recovered: Callable[[], bool],
    ) -> None:
        """`has_recovered` returns whether this node has its vote and no missing partition."""
        self._me, self._incarnation, self._store = me, incarnation, store
        self._link_versions, self._has_recovered = link_versions, has_recovered
        self.members: set[NodeId] = set()
        """The reverted ones among this node and its linked peers."""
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

    @property
    def is_reverted(self) -> bool:
        """Whether this node is rebuilding on an image."""
        return self._me in self.members

    def merges_with(self, peer: NodeId) -> bool:
        """Return whether both this node and a peer are rebuilding on images."""
        return peer in self.members and self.is_reverted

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
        nodes = " ".join(sorted({node_of(member) for member in self.members}))
        return (
            "was reverted to a snapshot; to accept the loss of later strong writes, run "
            f"`dynamo member force {nodes}`"
        )

    def handlers(self) -> dict[type[Any], Handler]:
        return {DiskReverted: self._on_report}

    def deadline(self) -> float | None:
        return self._due_ms if self.is_reverted else None

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        if not self.is_reverted:
            return []
        self._due_ms = now_ms + CHECK_MS
        if self._has_recovered():
            self.members.remove(self._me)
            self.intact.clear()
            self.merged.clear()
            self._store.put_meta(REVERTED, b"")
            peers = self._informed
        else:
            versions = self._link_versions
            peers = {
                at for at in up - self._informed if versions.get(at, PROTOCOL_MIN) >= PROTOCOL_14
            }
            self._informed |= peers
        report = DiskReverted(DISK_REVERTED, self.is_reverted)
        return [Broadcast(tuple(sorted(peers)), report)] if peers else []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self.members.discard(node)
        self._informed.discard(node)
        return []

    def _on_report(self, source: NodeId, message: DiskReverted, now: Instant) -> list[Effect]:
        (self.members.add if message.is_rebuilding else self.members.discard)(source)
        return []

    def _save(self) -> None:
        self._store.put_meta(REVERTED, encode_reverted(self._incarnation, self.intact, self.merged))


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
