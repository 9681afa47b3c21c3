"""The storage interface that the core depends on, and the refusal causes of stores and replicas.

A `put` is visible to `get` immediately and durable later. The runtime or simulator then returns its
token to the kernel in a `Persisted` event.

The string constants here are wire or disk values: do not reword them.
"""

from collections.abc import Callable, Collection, Hashable
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from dynamo.errors import DynamoError
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.reasons import Reason

if TYPE_CHECKING:  # The client imports this module, and only nodes have the forest's zlib-ng.
    from dynamo.due.index import DueIndex
    from dynamo.merkle.forest import Forest

MEMORY_FULL = "memory full"
"""The store refuses all writes, including deletes, until a checkpoint frees memory."""
DISK_FULL = Reason.DISK_FULL.value
"""The store refuses writes that need more space; deletes use a reserve."""

BARRIER = "barrier"
"""An empty metadata entry. Once it is durable, so is every earlier write."""

ARCHIVES = "archives"
"""The metadata entry that lists the continuous backups. Unless it is empty, the log is kept."""

BEHIND = "asks by an older ring"
"""The sender has not seen the latest ring, which is being sent to it."""
UNKNOWN_TABLE = "unknown table"
"""The sender or the replica has not yet seen that the table was created or dropped."""
UNSURE = "not sure yet which ring is in force"
"""The replica lost its disk and counts for no strict quorum, though it stores what it is sent."""

PREFETCH_RETRY_MS = 1.0
"""The delay before background work asks a `Prefetcher` again."""

DAMAGED_KEYS_MAX = 1000
"""Corrupt keys that a store tracks; further ones are detected again when read."""

CORRUPT = "corrupt data"
"""The replica's record is corrupt and will be repaired from the other owners."""
OTHER_BASE = "it holds another record than the one before"
"""The replica cannot apply a patch (dynamo.records.patch) and needs the whole record."""
NOT_READY = "rebuilding or not an owner"
"""The replica has no complete copy of the partition."""
NO_HINT = "not an owner, and no hint"
"""The node neither owns the item nor holds a hint for it."""


class ViewAbandoned(DynamoError):
    """The store gave up a point-in-time view, because writes need its disk space."""

    kind = "view abandoned"


class Pinned(Protocol):
    """A point-in-time view of a store, which holds memory and disk space until closed."""

    @property
    def damaged(self) -> int:
        """The number of corrupt records skipped so far."""

    def scan(self, after: ItemKey, until: ItemKey, limit: int) -> list[tuple[ItemKey, bytes]]:
        """Return up to `limit` records with after < key < until, in order.

        Raises CorruptData, ViewAbandoned.
        """

    def close(self) -> None:
        """Release the view."""


class Copied:
    """The store token for a record copied from another owner."""

    def __repr__(self) -> str:
        return "Copied"


COPIED = Copied()
"""Writes with this token produce no `Persisted` token and no change log entry."""

PLACE_BITS = 20
"""A position in the change log is a group's number, and this many bits for the index in the group.
A 4 MiB group holds fewer records than that."""
LOG_START = 1 << PLACE_BITS
"""The position before a disk's first write."""


class ChangeLogPage(NamedTuple):
    """A page of the change log, in the order in which the writes became durable."""

    keys: tuple[ItemKey, ...]
    """One entry per write, so a key may repeat."""
    upto: int
    """The position from which to continue."""
    left: int
    """The number of entries after `upto`."""
    reaches: bool
    """Whether the log still covers the requested position. If not, `upto` is the log's end."""


class KeyWrites(NamedTuple):
    """The records written under one key, in the order in which they became durable."""

    records: tuple[bytes, ...]
    reaches: bool
    """Whether the list is complete from the requested position."""


class Prefetcher:
    """Loads records into the page cache in the background. This base class has nothing to load.

    A `load_` method returns whether the read can now run without waiting for the disk. If not, the
    caller repeats the same call later. Skipping it only costs time.
    """

    is_active = False
    """While this is false, every `load_` call returns True."""
    is_supported = True
    """False if reads can wait for a disk, but the system offers no way to prefetch them."""

    def load_keys(self, keys: tuple[ItemKey, ...]) -> bool:
        """Prepare a `get` of each key."""
        return True

    def load_range(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> bool:
        """Prepare a `scan` with these arguments."""
        return True

    def load_key_range(self, after: ItemKey, until: ItemKey, limit: int) -> bool:
        """Prepare a `scan_keys` with these arguments."""
        return self.load_range(after, until, limit)

    def adapt(self, now_ms: float) -> None:
        """Update `is_active` from the calling thread's disk reads. Call every few ms."""


class LogFeed(Protocol):
    """The store's log as numbered groups of writes, for continuous backups."""

    def position(self) -> int:
        """Return the last group that is written. It includes every acknowledged write."""

    def retain(self, after: int | None, bytes_max: int) -> None:
        """Keep the groups above `after`, or none, in up to `bytes_max` of spare disk space."""

    def kept_bytes(self) -> int:
        """Return the disk space that only `retain` keeps in use."""

    def read(self, after: int, until: int) -> list[dict[bytes | str, bytes | None]] | None:
        """Return the first of the groups with after < number <= until, or None if they are gone.

        An empty result means to ask again. String keys are metadata, and None is a removal.
        """


class RecordStore(Protocol):
    """Encoded records by item key."""

    @property
    def damaged_keys(self) -> Collection[bytes]:
        """Keys of corrupt records that have not been replaced, up to DAMAGED_KEYS_MAX."""

    @property
    def forest(self) -> "Forest":
        """The Merkle trees, which the store saves along with its records."""

    @property
    def register_forest(self) -> "Forest":
        """The same for the registers of strong tables."""

    @property
    def due_index(self) -> "DueIndex":
        """The items that expiry and tombstone GC must visit, which the store also saves."""

    @property
    def prefetcher(self) -> Prefetcher:
        """Keeps reads of uncached records from blocking the event loop."""

    @property
    def feed(self) -> LogFeed:
        """The log, for continuous backups."""

    def get(self, key: ItemKey) -> bytes | None:
        """Return the latest record, even if it is not yet durable. Raises CorruptData."""

    def head(self, key: ItemKey, size: int) -> bytes | None:
        """Return the first `size` bytes of the latest record without verifying its checksum, or
        None. Raises CorruptData."""

    def put(self, key: ItemKey, record: bytes, token: Hashable) -> None:
        """Write a record; `token` is returned in `Persisted` once it is durable."""

    def is_durable(self, key: ItemKey) -> bool:
        """Return whether the result of `get` would survive a crash."""

    def delete(self, key: ItemKey, token: Hashable) -> None:
        """Remove a record. Visibility and log order are as for `put`."""

    def put_meta(self, name: str, value: bytes, token: Hashable = None) -> None:
        """Write a small piece of node state, in log order with the records."""

    def get_meta(self, name: str) -> bytes | None:
        """Return the latest node state under `name`. Raises CorruptData."""

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        """Return up to `limit` records with after < key < until, in key order or reversed.

        Corrupt records are skipped and added to `damaged_keys`.
        """

    def scan_keys(self, after: ItemKey, until: ItemKey, limit: int) -> list[ItemKey]:
        """Return the keys of `scan` and those of corrupt records, without reading large values."""

    def recent_keys(self, partition: PartitionId) -> list[ItemKey]:
        """Return a partition's distinct keys that `changed` still reaches, newest first."""

    def recent_registers(self, partition: PartitionId) -> list[ItemKey]:
        """The same for its registers, as item keys."""

    def pinned(self) -> Pinned:
        """Open a point-in-time view of all records."""

    def changed(self, position: int, limit: int) -> ChangeLogPage:
        """Return up to `limit` keys written after `position`, excluding deletes and COPIED writes.

        Positions come from earlier results and stay valid across restarts on the same disk.
        """

    def watch(self, table: TableId, position: int, limit: int) -> ChangeLogPage:
        """Like `changed`, but it may omit other tables' keys. From the first call on, the table
        has a history that other tables' writes do not evict.

        A page that does not reach the position has the table's newest strong registers.
        """

    def unwatch(self, is_dropped: Callable[[TableId], bool]) -> None:
        """Discard the histories of dropped tables."""

    def written(self, key: ItemKey, position: int) -> KeyWrites:
        """Return the retained durable records of one strong register after `position`.

        Position 0 precedes all writes. `key` comes from `dynamo.model.keys.register_key`.
        """

    def compact(self) -> None:
        """Start returning all unused disk space to the file system."""

    def disk_status(self) -> dict[str, Any]:
        """Return `full` and, for a store on disk, its sizes and the progress of compaction."""

    def refusal(self) -> str | None:
        """Return MEMORY_FULL or DISK_FULL if new writes must be refused, else None."""

    def copy_room_bytes(self) -> int:
        """Return how much may be copied here before only the headroom for clients is left."""

    def has_repair_reserve(self) -> bool:
        """Return whether the copies that tombstone GC waits for still fit into the disk reserve."""

    def has_reserve(self) -> bool:
        """Return whether the records that accompany deletes still fit into the disk reserve."""
