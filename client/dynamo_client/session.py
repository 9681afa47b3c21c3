"""Sessions: read-your-writes and monotonic reads at any R (design/requests.md#sessions).

A session remembers the context of each item that it reads or writes. A read uses the caller's R and
is repeated at more replicas only if its result is older than that (Terry et al., "Session
guarantees for weakly consistent replicated data", 1994).

The state is bounded in size and age. Once anything is evicted, unknown items are read at N-W+1
replicas, which overlap every write quorum. A token with only the latest items can therefore carry
the guarantee into another process.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeAlias, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import InvalidRequest
from dynamo.messages.query import QueryResponse
from dynamo.model.pr import PR_AS_R
from dynamo.model.ranges import KeyRange
from dynamo.model.table_config import TableConfig
from dynamo.operations.scheduler import AsyncioScheduler
from dynamo.operations.session_reads import catch_up, catch_up_batch, wait_for_writes
from dynamo.records.sessions import (
    Key,
    SessionReadCheck,
    SessionState,
    choose_batch_r,
    overlapping_r,
)
from dynamo_client._cluster.connections import JITTER
from dynamo_client._cluster.router import Router
from dynamo_client._requests.batch.items import ReadResult
from dynamo_client._requests.batch.operations import BatchOperations, Write, WriteResult
from dynamo_client._requests.handles import REMOVED, TableHandle, TimeLimit
from dynamo_client._requests.item_operations import ItemOperations
from dynamo_client.codecs import Codec
from dynamo_client.item import Item
from dynamo_client.merging import Merge
from dynamo_client.table import Table

TableFactory: TypeAlias = Callable[[ItemOperations, str, Codec | None, bool, Merge | None], Table]

_SCHEDULER = AsyncioScheduler(JITTER)


class _RegionChanged(Exception):
    """Another region may have answered than the one for which a read's check was built."""


class Session:
    """Tables whose reads reflect everything that this session has written or read.

    Use one session per user: tasks that share a session wait for each other's writes.
    """

    def __init__(self, operations: BatchOperations, make_table: TableFactory, token: bytes) -> None:
        router = operations.router
        self._state = SessionState(
            partial(_read_clock_s, router),
            token,
            router.regions.has_arrived,
            lambda table: router.view.rewinds.find_time_ms(table),
            lambda table: router.view.tables.get(table.id),
        )
        self._make_table = make_table
        self.operations = SessionOperations(operations, self._state, lambda: router.regions.moves)

    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV] | None = None,
        *,
        strict: bool = False,
        merge: None = None,
    ) -> Table[V]: ...
    @overload
    def table(
        self, name: str, codec: Codec[V, MaybeV], *, strict: bool = False, merge: Merge[V]
    ) -> Table[V, V | None]: ...
    @overload
    def table(
        self, name: str, codec: None = None, *, strict: bool = False, merge: Merge
    ) -> Table[Any, Any]: ...
    def table(
        self,
        name: str,
        codec: Codec | None = None,
        *,
        strict: bool = False,
        merge: Merge | None = None,
    ) -> Table[Any, Any]:
        """Return a table bound to this session; see `Database.table`. Raises UnknownTable.

        `name`: the table's name.
        `codec`: converts values to and from bytes; by default the codec named in the table's
          settings, or else the connection's codec.
        `strict`: True to use no fallback nodes.
        `merge`: a function that turns a list of two or more siblings into one value.
        """
        return self._make_table(self.operations, name, codec, strict, merge)

    def token(self) -> bytes:
        """Return an opaque token of at most 64 KiB, for `db.session(token)` in any process."""
        return self._state.token()

    def instead_of(self, usual: ItemOperations) -> ItemOperations:
        """Return the operations for a table call with `session=`. Raises InvalidRequest."""
        if not self.operations.shares_connection(usual):
            raise InvalidRequest(
                "the session belongs to another connection; use db.session(session.token())"
            )
        return self.operations


class SessionOperations:
    """Wraps the client's `ItemOperations` to record writes and check reads."""

    def __init__(
        self, operations: BatchOperations, state: SessionState, moves: Callable[[], int] = int
    ) -> None:
        """`moves` returns how often the client has changed the regions that serve it."""
        self._operations = operations
        self._state, self._moves = state, moves
        # These involve no session state; a change stream's reads are not recorded.
        self.left_ms, self.deadline_ms = operations.left_ms, operations.deadline_ms
        self.check_w, self.check_keys = operations.check_w, operations.check_keys
        self.place, self.check = operations.place, operations.check
        self.is_impossible_key = operations.is_impossible_key
        self.build_scan, self.is_wide = operations.build_scan, operations.is_wide
        self.poll_changes, self.current = operations.poll_changes, operations.current

    def shares_connection(self, other: ItemOperations) -> bool:
        """Return whether both belong to the same client."""
        unwrapped = other._operations if isinstance(other, SessionOperations) else other
        return unwrapped is self._operations

    async def get(
        self, handle: TableHandle, key: object, sort_key: object, r: Any, timeout: TimeLimit
    ) -> Item:
        """Read an item. Raises Unavailable if no fresh enough replica responds in time."""
        deadline_ms = timeout.deadline_ms or self.deadline_ms(timeout.timeout_ms)
        left_ms, timeout = partial(self.left_ms, deadline_ms), TimeLimit(0.0, deadline_ms)
        while True:
            check = self._build_check(handle, key, sort_key, r)
            read = partial(self._read_in, self._moves(), handle, key, sort_key, timeout)
            try:
                return await catch_up(
                    _SCHEDULER, await read(check.r, is_first=True), check, read, left_ms
                )
            except _RegionChanged:
                continue

    async def get_batch(
        self, handle: TableHandle, keys: Sequence[tuple[object, object]], r: Any, timeout: TimeLimit
    ) -> list[ReadResult]:
        """Read a batch, then reread its stale items individually."""
        deadline_ms = timeout.deadline_ms or self.deadline_ms(timeout.timeout_ms)
        timeout = TimeLimit(0.0, deadline_ms)
        checks = [self._build_check(handle, key, sort_key, r) for key, sort_key in keys]
        moves = self._moves()

        async def reread(index: int, r: int) -> Item:
            return await self._read_in(moves, handle, *keys[index], timeout, r)

        results = await self._operations.get_batch(handle, keys, choose_batch_r(checks, r), timeout)
        left_ms = partial(self.left_ms, deadline_ms)
        if moves == self._moves():
            with suppress(_RegionChanged):
                await catch_up_batch(_SCHEDULER, results, checks, reread, left_ms)
                return results
        return await self.get_batch(handle, keys, r, timeout)

    async def page(
        self, handle: TableHandle, span: KeyRange, limit: int, r: Any, timeout: TimeLimit
    ) -> QueryResponse:
        """Read a page from at least N-W+1 replicas of a region that has the session's writes."""
        deadline_ms = timeout.deadline_ms or self.deadline_ms(timeout.timeout_ms)
        left_ms, timeout = partial(self.left_ms, deadline_ms), TimeLimit(0.0, deadline_ms)
        handle = handle._replace(pr=PR_AS_R)

        def have_arrived() -> bool:
            return self._state.are_writes_here(self._find_table(handle))

        while True:
            await wait_for_writes(_SCHEDULER, have_arrived, left_ms)
            moves, table = self._moves(), self._find_table(handle)
            quorum = overlapping_r(table, r)
            page = await self._operations.page(handle, span, limit, quorum, timeout)
            if moves == self._moves() and self._state.find_altered(table) is None:
                return page

    async def put(
        self,
        handle: TableHandle,
        key: object,
        sort_key: object,
        value: object,
        context: object,
        w: object,
        timeout: TimeLimit,
    ) -> bytes:
        """Write an item, then record and return its new context."""
        state_key = self._state_key(handle, key, sort_key)
        table = self._find_table(handle)
        new_context = await self._operations.put(handle, key, sort_key, value, context, w, timeout)
        self._state.used(table, is_write=True)
        self._state.wrote(state_key, new_context, gone=value is REMOVED)
        return new_context

    async def put_batch(
        self, handle: TableHandle, writes: Sequence[Write], w: object, timeout: TimeLimit
    ) -> list[WriteResult]:
        """Write a batch and record each acknowledged item."""
        table = self._find_table(handle)
        results = await self._operations.put_batch(handle, writes, w, timeout)
        self._state.used(table, is_write=True)
        for write, result in zip(writes, results, strict=True):
            if isinstance(result, bytes):
                state_key = self._state_key(handle, write.key, write.sort_key)
                self._state.wrote(state_key, result, gone=write.value is REMOVED)
        return results

    async def touch(
        self, handle: TableHandle, key: object, sort_key: object, w: object, timeout: TimeLimit
    ) -> bool:
        """Extend an item's TTL, and record that it is live if it was found."""
        table = self._find_table(handle)
        found = await self._operations.touch(handle, key, sort_key, w, timeout)
        if found:
            self._state.used(table, is_write=True)
            self._state.touched(self._state_key(handle, key, sort_key))
        return found

    async def get_and_touch(
        self,
        handle: TableHandle,
        key: object,
        sort_key: object,
        r: Any,
        w: object,
        timeout: TimeLimit,
    ) -> Item:
        """Extend an item's TTL and return it; repeat that until it is fresh enough, as in `get`."""
        deadline_ms = timeout.deadline_ms or self.deadline_ms(timeout.timeout_ms)
        left_ms, timeout = partial(self.left_ms, deadline_ms), TimeLimit(0.0, deadline_ms)

        async def touch_in(moves: int, r: int, *, is_first: bool = False) -> Item:
            table = self._find_table(handle)
            how = handle if is_first else handle._replace(pr=PR_AS_R)
            item = await self._operations.get_and_touch(how, key, sort_key, r, w, timeout)
            if item.found:
                self._state.used(table, is_write=True)
            if moves != self._moves():
                raise _RegionChanged
            return item

        while True:
            check = self._build_check(handle, key, sort_key, r)
            read = partial(touch_in, self._moves())
            try:
                return await catch_up(
                    _SCHEDULER, await read(check.r, is_first=True), check, read, left_ms
                )
            except _RegionChanged:
                continue

    async def _read_in(
        self,
        moves: int,
        handle: TableHandle,
        key: object,
        sort_key: object,
        timeout: TimeLimit,
        r: int,
        *,
        is_first: bool = False,
    ) -> Item:
        handle = handle if is_first else handle._replace(pr=PR_AS_R)
        item = await self._operations.get(handle, key, sort_key, r, timeout)
        if moves != self._moves():
            raise _RegionChanged
        return item

    def _find_table(self, handle: TableHandle) -> TableConfig:
        return self._operations.place(handle.table, b"-", b"").table

    def _state_key(self, handle: TableHandle, key: object, sort_key: object) -> Key:
        place = self._operations.place(handle.table, key, sort_key)
        return place.table.id, place.key, place.sort_key

    def _build_check(
        self, handle: TableHandle, key: object, sort_key: object, r: Any
    ) -> SessionReadCheck:
        place = self._operations.place(handle.table, key, sort_key)
        state_key = (place.table.id, place.key, place.sort_key)
        return SessionReadCheck(self._state, state_key, place.table, r)


def _read_clock_s(router: Router) -> float:
    """Watermarks and rewinds are compared with the session's times, so those are the cluster's."""
    return router.clock.wall_ms(router.calls.now_ms()) / 1000
