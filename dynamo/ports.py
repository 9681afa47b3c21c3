"""What the core asks of the outside, as protocols: today only the store of records.

A store is memory first: `put` is visible to `get` at once and durable later; the owner of the
store (a shell or the simulator) then hands the tokens back to the kernel as `Persisted`.
"""

from collections.abc import Collection, Hashable
from typing import Any, NamedTuple, Protocol

from dynamo.model.types import ItemKey

MEMORY_FULL = "memory full"
"""A store's refusal of everything, deletes as well: only a checkpoint makes room."""
DISK_FULL = "disk full"
"""A store's refusal of what needs more room; there is a reserve for deletes."""

BARRIER = "barrier"
"""Node state that says nothing: when it is durable, so is all that was written before."""

BEHIND = "asks by an older ring"
"""Why a replica refuses who has not heard of a ring change; the newer ring is on its way there."""
UNKNOWN_TABLE = "unknown table"
"""Why a replica refuses an item: one side has not heard yet that a table was created or dropped."""
UNSURE = "not sure yet which ring is in force"
"""Why a node that lost its disk stands in no strict quorum; what it is sent it keeps."""

BARRIER = "barrier"
"""Node state that says nothing: when it is durable, so is all that was written before."""

DAMAGED_KEYS_MAX = 1000
"""Damaged keys that a store notes; those beyond are found again when they are read."""

CORRUPT = "corrupt data"
"""Why a replica whose record is damaged refuses; its node repairs it from the others."""
OTHER_BASE = "it holds another record than the one before"
"""Why a replica refuses a patch (dynamo.records.patch): it wants the whole record."""
NO_HINT = "not an owner, and no hint"
"""Why a node refuses that neither owns the item nor keeps anything of it for an owner."""


class Pinned(Protocol):
    """All records of a store as they were at one moment. It costs memory and disk until closed."""

    @property
    def damaged(self) -> int:
        """How many were left out so far because they cannot be read."""

    def scan(self, after: ItemKey, until: ItemKey, limit: int) -> list[tuple[ItemKey, bytes]]:
        """At most `limit` records with after < key < until, in key order. Raises CorruptData."""

    def close(self) -> None:
        """Let go of it; nothing is read from it any more."""


class Copied:
    """The token of a record that another owner has and that is only copied here."""

    def __repr__(self) -> str:
        return "Copied"


COPIED = Copied()
"""Is not handed back, and what is written under it is no change."""


class Changed(NamedTuple):
    """Items that were written, in the order in which that became durable."""

    keys: tuple[ItemKey, ...]
    """An item is in it once for each write."""
    upto: int
    """Where they end; what follows lies behind this position."""
    left: int
    """How many there are behind it."""
    reaches: bool
    """Whether it is still known what followed the position that was asked for. If not, `upto` is
    the end."""


class Written(NamedTuple):
    """What was written under one key, in the order in which it became durable."""

    records: tuple[bytes, ...]
    reaches: bool
    """Whether these are all since the position that was asked for."""


class RecordStore(Protocol):
    """Records by item key, as the core sees them."""

    @property
    def damaged_keys(self) -> Collection[bytes]:
        """Keys whose records were found damaged and not replaced since, up to some number."""

    def get(self, key: ItemKey) -> bytes | None:
        """The newest record under `key`, durable or not yet. Raises CorruptData."""

    def head(self, key: ItemKey, size: int) -> bytes | None:
        """The first `size` bytes of the newest record, which is not looked at whether it is whole;
        None if there is none. Raises CorruptData."""

    def put(self, key: ItemKey, record: bytes, token: Hashable) -> None:
        """Make `record` the newest; hand `token` back once it is durable."""

    def is_durable(self, key: ItemKey) -> bool:
        """Whether what `get` answers under `key` would outlive a crash."""

    def delete(self, key: ItemKey, token: Hashable) -> None:
        """Remove the record, in the same log and the same order; visible at once."""

    def put_meta(self, name: str, value: bytes, token: Hashable = None) -> None:
        """Node state of a few bytes, in the same log and the same order as the records."""

    def get_meta(self, name: str) -> bytes | None:
        """The newest state of that name. Raises CorruptData."""

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        """At most `limit` records with after < key < until, in key order or from the last one down.
        What is damaged is left out, and noted in `damaged_keys`."""

    def pinned(self) -> Pinned:
        """All records as they are now."""

    def changed(self, position: int, limit: int) -> Changed:
        """At most `limit` items written behind a position that an earlier answer has given, in this
        start or another over the same disk. Removals are left out, and what was COPIED."""

    def written(self, key: ItemKey, position: int) -> Written:
        """The same of one register (`dynamo.model.keys.register_key`), with each record that was durable
        there, as far as they are remembered. Behind position 0 lies all that was ever written."""

    def compact(self) -> None:
        """Start returning all unused disk space to the file system."""

    def disk_status(self) -> dict[str, Any]:
        """Return `full` and, for a store on disk, its sizes and the progress of compaction."""

    def refusal(self) -> str | None:
        """Why no write that can be refused is accepted now (MEMORY_FULL, DISK_FULL), or None."""
