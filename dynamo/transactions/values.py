"""The arguments and results of reads and writes."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeAlias

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import Code, Failure, OutcomeUnknown
from dynamo.model.update_results import KEEP as KEEP
from dynamo.model.update_results import Delete, Keep
from dynamo.transactions.storage.envelope import decode_image
from dynamo.util.tuples import new_tuple

Updated: TypeAlias = V | Keep | Delete | None
"""The result of a caller's update function. None leaves a missing item missing."""

Update = Callable[[Any], Any]
"""Maps a value (None if missing) to a new value, None to delete, or KEEP. It may run many times."""


class Replace:
    """An update function that ignores the old value, which then need not be read or decoded."""

    __slots__ = ("encoded", "value")

    def __init__(self, value: Any, encoded: bytes | None = None) -> None:
        """`encoded` is the value in MSGPACK, if the caller has that already."""
        self.value, self.encoded = value, encoded

    def __call__(self, old: Any) -> Any:
        return self.value


@dataclass(frozen=True, slots=True)
class OnFields:
    """An update function that reads at most the fields which the table's definition names."""

    fn: Update

    def __call__(self, old: Any) -> Any:
        return self.fn(old)


class Unchecked(NamedTuple):
    """A restored value. If it is older than an index and invalid for it, the index omits it.

    It may also be older than the limit on its size before compression, as may an imported one.
    """

    value: Any


class Written(Generic[V, MaybeV]):
    """An item before and after a write. Each access decodes a new copy; None means missing."""

    __slots__ = ("_new", "_old")

    def __init__(self, old: bytes | None, new: bytes | None) -> None:
        self._old, self._new = old, new

    @property
    def old(self) -> MaybeV:
        value: MaybeV = decode_image(self._old)
        return value

    @property
    def new(self) -> MaybeV:
        value: MaybeV = decode_image(self._new)
        return value

    def __repr__(self) -> str:
        return f"Written(old={self.old!r}, new={self.new!r})"


class WrittenWithoutOld(Written):
    """An unconditional write that was applied, but whose response was lost with the old value."""

    __slots__ = ()

    @property
    def old(self) -> Any:
        """Raises OutcomeUnknown: any other Unavailable would mean that nothing was written."""
        reason = "a node failed before it returned the old value; `update` always returns it"
        raise OutcomeUnknown(Failure(Code.NOT_SERVING, reason), "")

    def __repr__(self) -> str:
        return f"Written(new={self.new!r})"


class Record(NamedTuple, Generic[V]):
    """An item from a query or scan. Pass it as `after=` to resume behind it."""

    key: bytes
    sort_key: bytes = b""
    value: V = None  # type: ignore[assignment]  # only as `after=`

    @property
    def order(self) -> int:
        """Identifies the order of the scan that returned it, which a restore changes; else 0."""
        return 0

    def with_order(self, order: int) -> Record[V]:
        """Return a copy that resumes a scan only in this order, or with 0 in any."""
        scanned = new_tuple(_ScannedRecord, self)
        scanned.order = order
        return scanned


class _ScannedRecord(Record):
    order = 0

    def __repr__(self) -> str:
        return repr(Record(*self))


class LogRecord(NamedTuple):
    """One change of an item. `old` is None for an insert, and `new` for a delete."""

    sequence: int
    """Consecutive within a shard: from 1, or from a higher number after a restore."""
    key: bytes
    sort_key: bytes
    old: Any
    new: Any
    time_ms: int
    is_expiry: bool
    """Whether the item was deleted because it had expired."""


class LogPage(NamedTuple):
    """Consecutive records of one shard."""

    records: list[LogRecord]
    position: int
    """Pass it as `after=` to read on."""
    is_closed: bool
    """Whether the log is disabled and the shard has no further records."""
