"""What `Replica` needs of the other components, which it may not import."""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from typing import Protocol

from dynamo.config import TableConfig
from dynamo.messages.floors import Floor
from dynamo.metrics import Metrics
from dynamo.model.causal_history import History
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.ports import RecordStore
from dynamo.records.record import Record, RetryWindow


class DotIssuer(Protocol):
    """Implemented by `dynamo.coordination.identity`."""

    def forgetting(self, partition: PartitionId, history: History) -> History:
        """Add to a history the gap of dots that this node may have forgotten."""


class LocalNode(Protocol):
    """Implemented by `CoordinatorState`."""

    @property
    def tables(self) -> dict[TableId, TableConfig]: ...

    @property
    def window(self) -> RetryWindow: ...

    @property
    def metrics(self) -> Metrics: ...

    @property
    def identity(self) -> DotIssuer: ...


class ReplicaStore(RecordStore, Protocol):
    """The store that also updates the Merkle trees (`dynamo.repair.anti_entropy.trees`)."""

    def is_copy_paused(self, key: ItemKey) -> bool:
        """Return whether the copying of an item's tree is paused for lack of space."""

    def may_unblock_gc(self, partition: PartitionId) -> bool:
        """Return whether a full disk takes a partition's values, as tombstone GC needs them."""


class StaleFilter(Protocol):
    """Recognizes garbage-collected values (`dynamo.repair.gc.stable_vectors`)."""

    @property
    def known(self) -> AbstractSet[bytes]:
        """Two-byte prefixes of the partitions that have a stable vector; updated in place."""

    def without_stale(self, key: ItemKey, record: Record, local: Record | None) -> Record | None:
        """Return the incoming record without stale values, or None if nothing remains."""

    def floors(self, names: Iterable[tuple[PartitionId, int]]) -> tuple[Floor, ...]:
        """Return the operation low watermarks of these (partition, N) pairs."""


class MissedWrites(Protocol):
    """Tells health checks which writes this node did not store (`dynamo.repair.copies`)."""

    awaited: dict[ItemKey, float]
    """Items with a refused patch. The replica removes one when its whole record arrives."""

    def record_refusal(self, key: ItemKey) -> None:
        """Record that this node did not store a write that its co-owners may have."""

    def await_replacement(self, key: ItemKey) -> None:
        """Record a refused patch, which the whole record normally follows at once."""
