"""The values that describe a request: its table and options, its time limit and its item.

Unvalidated arguments are typed `object` or `Any`; see `arguments`.
"""

from typing import Any, Final, Literal, NamedTuple, get_args

from dynamo.model.pr import PR_AS_R
from dynamo.model.table_config import TableConfig
from dynamo.model.types import PartitionId, TableId
from dynamo_client.codecs import Codec

Reads = Literal["client", "server"]
"""Whether the client or a coordinator reads the replicas."""

READS: tuple[Reads, ...] = get_args(Reads)

REMOVED: Final = object()
"""The value that makes a put a delete."""

ALL_KEYS: Final = object()
"""The key that makes a query a scan."""


class TableHandle(NamedTuple):
    """An open table and the options of one request."""

    table: TableId
    codec: Codec
    strict: bool = False
    """Disables fallback nodes."""
    blocking_repair: Any = False
    """Whether a get waits until W owners have stored its result. Not yet validated."""
    once: bool = False
    """If an attempt may have been applied, poll its outcome instead of resending it."""
    ttl: Any = None
    """Not yet validated; see `ttl.Ttl`."""
    direct: bool = False
    """Whether a get asks the replicas even with `reads="server"`."""
    on_written: Any = None
    """A function that a put calls with the `expires_ms` of its acknowledgement."""
    has_merge: bool = False
    """Whether a merge function resolves the siblings, so that a put may add more of them."""
    pr: int = PR_AS_R
    """See `dynamo.model.pr`. Only a caller that can use a partial result sets it."""


class TimeLimit(NamedTuple):
    """An absolute deadline or, if that is zero, a relative timeout."""

    timeout_ms: Any
    """Validated by `Requests.deadline_ms`."""
    deadline_ms: float = 0.0


class ItemLocation(NamedTuple):
    """An item's table, keys and partition."""

    table: TableConfig
    key: bytes
    sort_key: bytes
    partition: PartitionId
    strict: bool = False
    """Disables fallback nodes."""


class RangeSelection(NamedTuple):
    """The unvalidated arguments of a query or scan. mypyc does not allow `object` fields."""

    key: Any = ALL_KEYS
    start: Any = b""
    stop: Any = None
    prefix: Any = b""
    reverse: Any = False
    after: Any = None
    """A cursor."""
    bounds: Any = None
    """Further bounds by their names: gt, ge, lt and le."""
