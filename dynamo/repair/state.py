"""The state that anti-entropy and garbage collection share."""

from collections.abc import Callable, Collection
from typing import NamedTuple, Protocol, TypeAlias

from dynamo.config import TableConfig
from dynamo.model.types import Actor, NodeId, PartitionId
from dynamo.ports import RecordStore
from dynamo.repair.anti_entropy.differences import Differences
from dynamo.repair.anti_entropy.sync_status import SyncStatus
from dynamo.repair.anti_entropy.trees import MerkleStore, MerkleTrees
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.ring.ring import Ring


class Writer(Protocol):
    """Implemented by `dynamo.coordination.identity`."""

    node: NodeId
    actor: Actor

    def issued(self, partition: PartitionId) -> int:
        """The highest dot issued so far in the partition."""

    def forget(self, partition: PartitionId) -> None:
        """Record that the partition's dots so far may no longer be in local records."""


class RepairState(NamedTuple):
    """The Merkle trees, their last matches with co-owners, and the stable vectors."""

    trees: MerkleStore
    in_sync: SyncStatus
    stable_vectors: StableVectors
    writer: Writer


class RegisterState(NamedTuple):
    """The same for the registers of strong tables, whose vectors only count losses."""

    trees: MerkleTrees
    in_sync: SyncStatus
    stable_vectors: StableVectors
    writer: Writer


PassState: TypeAlias = RepairState | RegisterState


def build_register_state(
    trees: MerkleTrees, store: RecordStore, ring: Ring, writer: Writer
) -> RegisterState:
    """Build the state for one epoch. A corrupt register resets its partition's matches."""
    in_sync = SyncStatus(writer.node, ring, trees.names(), Differences(lambda name: None))
    losses = StableVectors(store, writer.actor, {}, (), ())
    _forget_losses(trees, losses.forget, in_sync.forget)
    return RegisterState(trees, in_sync, losses, writer)


def build_repair_state(
    store: RecordStore,
    ring: Ring,
    writer: Writer,
    tables: tuple[TableConfig, ...],
    missing: frozenset[PartitionId] = frozenset(),
    former: StableVectors | None = None,
    target: Ring | None = None,
    image: Collection[PartitionId] = (),
) -> RepairState:
    """Build the state for one epoch. A corrupt record resets its partition's matches and vectors.

    `missing` partitions were lost with a disk. `former` has the previous epoch's vectors.
    `target` is the ring of a change in progress. `image` is that of `StableVectors`.
    """
    trees = MerkleStore(store, ring, writer.node, tables, target)
    replication_factors = sorted(set(trees.copies.values()))
    names = [(PartitionId(p), n) for p in range(ring.partitions) for n in replication_factors]
    stable_vectors = StableVectors(
        trees, writer.actor, trees.copies, trees.names(), names, missing, former, image
    )
    stable_vectors.changing = {table.id for table in tables if table.extra}
    in_sync = SyncStatus(writer.node, ring, trees.names(), Differences(stable_vectors.record_match))
    # The writer's next dot would otherwise cover its lost ones, and so replace their values.
    _forget_losses(trees, stable_vectors.forget, in_sync.forget, writer.forget)
    trees.on_rescan = stable_vectors.record_rescan
    return RepairState(trees, in_sync, stable_vectors, writer)


def _forget_losses(trees: MerkleTrees, *resets: Callable[[PartitionId], None]) -> None:
    def lost(partition: PartitionId) -> None:
        for reset in resets:
            reset(partition)

    trees.lost = lost
