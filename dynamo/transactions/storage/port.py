"""All that the protocols need from a cluster, a clock and a random source.

Strong tables hold registers. The other tables hold rows, which are read and written by majorities.
Deadlines are on the `now_ms` clock. Methods raise DynamoError; Unavailable from `swap` means that
nothing was written, unless it is an OutcomeUnknown.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from math import inf
from random import Random
from typing import NamedTuple, Protocol

from dynamo.config import TableConfig
from dynamo.errors import Code, DynamoError, Failure
from dynamo.model.rewinds import NO_REWINDS, Rewinds
from dynamo.model.transactional_regions import Regions

SUPERSEDED = Failure(Code.NOT_SERVING, "the cluster was restored during this request; retry")
"""How a store refuses work once it `is_superseded`."""


class Slot(NamedTuple):
    """The place of a register or row."""

    table: int
    key: bytes
    sort_key: bytes = b""


class Stored(NamedTuple):
    """A register's content. Version 0 means absent, and other versions are never reused."""

    payload: bytes | None
    version: int


ABSENT = Stored(None, 0)


class Swap(NamedTuple):
    """The arguments of `Store.swap`."""

    slot: Slot
    payload: bytes | None
    version: int


Swapped = tuple[bool, Stored] | DynamoError
"""What `Store.swap` returns or raises."""


async def gather_swaps(swaps: Iterable[Awaitable[tuple[bool, Stored]]]) -> list[Swapped]:
    """Run swaps concurrently."""

    async def run(swap: Awaitable[tuple[bool, Stored]]) -> Swapped:
        try:
            return await swap
        except DynamoError as error:
            return error

    return await asyncio.gather(*map(run, swaps))


class SortRange(NamedTuple):
    """The sort keys of one key from `start` to before `stop`."""

    key: bytes
    start: bytes = b""
    stop: bytes | None = None
    reverse: bool = False

    def behind(self, sort_key: bytes | None) -> SortRange:
        """Return the part that follows a sort key in the range's order, or with None all."""
        if sort_key is None:
            return self
        if self.reverse:
            return self._replace(stop=sort_key if self.stop is None else min(self.stop, sort_key))
        return self._replace(start=max(self.start, sort_key + b"\x00"))


class Segment(NamedTuple):
    """One of `total` disjoint parts of a table, optionally behind a (key, sort key)."""

    number: int = 0
    total: int = 1
    after: tuple[bytes, bytes] | None = None
    prefix: bytes = b""
    """Selects the keys that start with it. The others are not read."""


class Page(NamedTuple):
    """Registers or rows in key order, perhaps none. `cursor` is None at the end."""

    entries: list[tuple[Slot, Stored]]
    cursor: bytes | None
    upto: bytes = b""
    """With the cursor of a SortRange: the last sort key read, which may be a tombstone's."""


class Turns(Protocol):
    """One write's place among the engines that contend for a register. It only saves conflicts."""

    should_queue: bool
    has_waited: bool
    """Whether the latest turn followed another engine's."""

    async def queue(self, deadline_ms: float) -> bool:
        """Wait for a turn; return whether it has begun."""

    async def wait_after_conflict(self, deadline_ms: float) -> bool:
        """Wait for the next attempt; return False if too little time is left for one."""

    def finish(self) -> None:
        """Leave the queue."""


class Store(Protocol):
    random: Random
    register_bytes: int
    """The largest payload."""
    deletions_kept_ms: int
    """The least time for which `count_deletes` reports a deletion."""

    @property
    def partitions(self) -> int:
        """The number of the ring's partitions, on which a scan's cursor depends."""

    @property
    def has_regions(self) -> bool:
        """Whether the cluster has regions. It may be False until the catalog exists."""
        return False

    @property
    def has_one_member(self) -> bool:
        """Whether the cluster is one node with one worker."""
        return False

    @property
    def rewinds(self) -> Rewinds:
        """The cluster's latest return to an earlier state."""
        return NO_REWINDS

    def now_ms(self) -> float:
        """Return a monotonic time."""

    def extend_deadline(self, deadline_ms: float) -> float:
        """Return the deadline for confirming a write that is already stored."""
        return deadline_ms

    def wall_ms(self) -> int:
        """Return the cluster's time since 1970. A server's worker thread may call this too."""

    def is_time_checked(self) -> bool:
        """Return False if the time that `wall_ms` has just returned may be ahead after a jump."""
        return True

    def deletion_ms(self) -> int:
        """Like `wall_ms`, for upkeep that deletes expired items (dynamo.model.deletion_clock)."""
        return self.wall_ms()

    def is_superseded(self) -> bool:
        """Return whether the catalog was restored or rewound. The store then refuses all work."""
        return False

    def renew(self) -> Store:
        """Return a store for the current catalog."""
        return self

    def list_restoring(self) -> list[str]:
        """Return the names of the store's tables that a restore has yet to finish."""
        return []

    async def has_node_upkeep(self) -> bool:
        """Return whether the nodes expire items, publish abandoned changes and run backfills."""
        return False

    async def is_cluster_restoring(self) -> bool:
        """Return whether a restore has closed the cluster. It may have yet to create its tables."""
        return False

    async def find_table(
        self, name: str, *, refresh: bool = False, deadline_ms: float = inf
    ) -> int | None:
        """Return a table's id, or None. A known name is looked up again only with `refresh`.

        A lookup that finds no majority is not repeated after `deadline_ms`.
        """

    def knows_table(self, name: str) -> bool:
        """Return whether a table existed as of the last `find_table`."""

    def list_tables(self) -> Sequence[TableConfig]:
        """Return the store's tables as of the last `find_table`, if the cluster has regions."""
        return ()

    def count_holders(self) -> dict[str, int]:
        """Return, by region, how many nodes hold data."""
        return {}

    def choose_default_regions(self) -> Regions:
        """Return the regions of a new table that names none: the caller's own."""
        return ()

    def find_segment(self, slot: Slot) -> Segment:
        """Return the smallest segment that contains a slot."""
        return Segment()

    async def create_table(self, name: str, *, strong: bool, regions: Regions = ()) -> None:
        """Create a table unless it exists. By default, the nodes choose its regions."""

    async def move_table(self, name: str, regions: Regions) -> None:
        """Have the nodes move a table of items, and those that it depends on."""

    async def drop_table(self, name: str, id: int) -> None:
        """Drop the table if it still has this id."""

    async def read(self, slot: Slot, deadline_ms: float, *, count_deletes: bool = False) -> Stored:
        """Read a register. With `count_deletes`, a deleted one has the version of its deletion."""

    async def read_direct(
        self, slots: Sequence[Slot], deadline_ms: float, *, allow_stale: bool = False
    ) -> list[Stored | None]:
        """Try to `read` registers of one table together. None is for each that needs a `read`.

        With `allow_stale`, a result may be a content that the register had a few seconds ago.
        """
        return [None] * len(slots)

    def contend(self, slot: Slot) -> Turns | None:
        """Begin a write that may have to queue. With None, it retries after a backoff."""
        return None

    async def swap(
        self, slot: Slot, payload: bytes | None, version: int, deadline_ms: float
    ) -> tuple[bool, Stored]:
        """Write or delete a register if it has `version`. Return whether it had, and its state."""

    async def swap_all(self, swaps: Sequence[Swap], deadline_ms: float) -> list[Swapped]:
        """Swap distinct registers of one table, independently of each other.

        An error may be only that of a first attempt, which `resume_swap` continues.
        """
        return await gather_swaps([self.swap(*each, deadline_ms) for each in swaps])

    async def resume_swap(
        self, swap: Swap, error: DynamoError, deadline_ms: float
    ) -> tuple[bool, Stored]:
        """End as `swap` would have after its first attempt failed with `error`."""
        raise error

    async def get_row(self, slot: Slot, deadline_ms: float) -> bytes | None:
        """Read a row."""

    async def put_rows(
        self, rows: Sequence[tuple[Slot, bytes]], deadline_ms: float, ttl_ms: int = 0
    ) -> None:
        """Write rows of one table."""

    async def delete_row(self, slot: Slot, deadline_ms: float) -> None:
        """Delete a row."""

    async def read_page(
        self,
        table: int,
        selection: SortRange | Segment,
        cursor: bytes | None,
        limit: int,
        deadline_ms: float,
    ) -> Page:
        """Read up to `limit` entries after `cursor`.

        A page that meets only tombstones or empty partitions ends, empty, well before the deadline.
        """
