"""The transaction engine's `Store` on a node's own API. Its requests are not authorized."""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from math import inf
from random import Random

from dynamo.config import TableConfig
from dynamo.errors import InvalidRequest, OutcomeUnknown, UnknownTable
from dynamo.messages.membership import CONFIRM_EPOCH, ConfirmEpoch, EpochConfirmed
from dynamo.messages.query import QueryResponse
from dynamo.messages.strong import STRONG_COUNT, STRONG_GET, StrongCount, StrongGet, StrongResponse
from dynamo.model.ranges import KeyRange
from dynamo.model.rewinds import Rewinds
from dynamo.model.types import TableId
from dynamo.operations.change_timeout import choose_step_ms
from dynamo.operations.scheduler import ASYNCIO
from dynamo.records.operation_token import decode_operation
from dynamo.ring.ring import Ring
from dynamo.strong.register import Verdict
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage.port import ABSENT, Slot, Stored
from dynamo.transactions.storage.retrying import TABLE_CHANGE_TIMEOUT_MS, RetryingStore
from dynamo.transactions.upkeep.node_upkeep import NodeUpkeep, UpkeepLag
from dynamo_node.api.batches import BatchService
from dynamo_node.api.errors import RequestFailed
from dynamo_node.api.service import ApiService, ItemWrite, ReadOptions, WriteOptions
from dynamo_node.api.streams import TableStream
from dynamo_node.api.strong import ItemName, StrongService, StrongWrite

CONFIRM_TIMEOUT_MS = 2000.0
"""How long a lookup waits for a majority to confirm the tables."""

_READ, _WRITE = ReadOptions(strict=True), WriteOptions(strict=True)


class NodeStore(RetryingStore):
    def __init__(
        self,
        api: ApiService,
        get_ring: Callable[[], Ring],
        is_time_checked: Callable[[], bool],
        limit_deletion_ms: Callable[[int], int],
        get_rewinds: Callable[[], Rewinds] = Rewinds,
    ) -> None:
        """`api` must be on a node interface that skips the guard."""
        self._api, self._strong, self._batches = api, StrongService(api), BatchService(api)
        config = api.node.config
        self.random = Random(os.urandom(32))
        self.register_bytes = config.limits.value_bytes_max
        self.deletions_kept_ms = config.limits.retry_window_ms
        self.sort_key_bytes = config.limits.sort_key_bytes_max
        self._find_ring = get_ring
        self._is_time_checked, self._limit_deletion_ms = is_time_checked, limit_deletion_ms
        self._get_rewinds = get_rewinds

    def now_ms(self) -> float:
        return ASYNCIO.now_ms()

    def wall_ms(self) -> int:
        return self._api.ids.wall_ms()

    def deletion_ms(self) -> int:
        return self._limit_deletion_ms(self.wall_ms())

    def is_time_checked(self) -> bool:
        return self._is_time_checked()

    @property
    def partitions(self) -> int:
        return self._api.node.config.partitions

    @property
    def rewinds(self) -> Rewinds:
        return self._get_rewinds()

    def renew(self) -> NodeStore:
        return NodeStore(
            self._api,
            self._find_ring,
            self._is_time_checked,
            self._limit_deletion_ms,
            self._get_rewinds,
        )

    async def find_table(
        self, name: str, *, refresh: bool = False, deadline_ms: float = inf
    ) -> int | None:
        if refresh or self._find_id(name) is None:
            await self._confirm_tables()
        return self._find_current_id(name)

    def list_tables(self) -> Sequence[TableConfig]:
        return [table for table in self._api.node.tables() if table.regions]

    async def get_row(self, slot: Slot, deadline_ms: float) -> bytes | None:
        async def get() -> bytes | None:
            table, timeout_ms = self._get_table(slot.table), self._left_ms(deadline_ms)
            found = await _translate(self._api.get(table, *slot[1:], _READ, timeout_ms))
            return found.payloads[0] if found.found else None

        return await self._retry(get, deadline_ms)

    async def put_rows(
        self, rows: Sequence[tuple[Slot, bytes]], deadline_ms: float, ttl_ms: int = 0
    ) -> None:
        writes = [ItemWrite(*slot[1:], payload, ttl_ms=ttl_ms or None) for slot, payload in rows]
        if writes:
            write = partial(self._write_rows, rows[0][0].table, writes, deadline_ms)
            await self._retry(lambda: _translate(write()), deadline_ms)

    async def delete_row(self, slot: Slot, deadline_ms: float) -> None:
        write = partial(self._write_rows, slot.table, [ItemWrite(*slot[1:], None)], deadline_ms)
        await self._retry(lambda: _translate(write()), deadline_ms)

    def _get_ring(self) -> Ring:
        return self._find_ring()

    def _find_id(self, name: str) -> int | None:
        table = self._api.node.table_by_name(name)
        return None if table is None else table.id

    def _get_table(self, id: int) -> TableConfig:
        table = self._api.node.config.table_by_id(TableId(id))
        if table is None:
            raise UnknownTable(f"the table with id {id} was dropped")
        return table

    def _left_ms(self, deadline_ms: float) -> int:
        return int(deadline_ms - self.now_ms())

    async def _confirm_tables(self) -> None:
        """Wait until this node and a majority have the same tables."""
        deadline_ms = self.now_ms() + choose_step_ms(CONFIRM_TIMEOUT_MS)
        request = ConfirmEpoch(CONFIRM_EPOCH, 0)
        await self._retry(
            lambda: _translate(self._api.send(request, EpochConfirmed, self._left_ms(deadline_ms))),
            deadline_ms,
        )

    async def _create_table(self, name: str, options: dict[str, object]) -> None:
        await self._change_table("create", name, options)

    async def _alter_table(self, name: str, options: dict[str, object]) -> None:
        await self._change_table("alter", name, options)

    async def _drop_table(self, name: str, id: int) -> None:
        await self._change_table("drop", name, {"id": id})

    async def _change_table(self, action: str, name: str, options: dict[str, object]) -> None:
        timeout_ms = int(choose_step_ms(TABLE_CHANGE_TIMEOUT_MS))
        try:
            await _translate(self._api.change_table(action, name, options, timeout_ms))
        except InvalidRequest:
            await self._confirm_tables()  # the caller looks at what another command did
            raise
        await self._confirm_tables()

    async def _read_once(self, slot: Slot, deadline_ms: float, count_deletes: bool) -> Stored:
        timeout_ms = self._left_ms(deadline_ms)
        fields = (0, timeout_ms, 0, TableId(slot.table), slot.key, slot.sort_key)
        request = (
            StrongCount(STRONG_COUNT, *fields) if count_deletes else StrongGet(STRONG_GET, *fields)
        )
        response = await _translate(self._api.send(request, StrongResponse, timeout_ms))
        return Stored(response.payload, response.version)

    async def _swap_once(
        self, slot: Slot, payload: bytes | None, version: int, deadline_ms: float
    ) -> tuple[bool, Stored]:
        item = ItemName(self._get_table(slot.table).name, slot.key, slot.sort_key)
        write = self._strong.put(StrongWrite(item, payload, version), self._left_ms(deadline_ms))
        response, _ = await _translate(write)
        if response.verdict != Verdict.APPLIED:
            return False, Stored(response.payload, response.version)
        return True, ABSENT if payload is None else Stored(payload, response.version)

    async def _look_up_outcome(self, operation_id: str, timeout_ms: float) -> str:
        write = decode_operation(operation_id)
        return await _translate(self._strong.get_outcome(write, int(timeout_ms)))

    async def _write_rows(self, id: int, writes: list[ItemWrite], deadline_ms: float) -> None:
        name, timeout_ms = self._get_table(id).name, self._left_ms(deadline_ms)
        if len(writes) == 1:
            await self._api.put(name, writes[0], _WRITE, timeout_ms)
            return
        for result in await self._batches.put(name, writes, _WRITE, timeout_ms):
            if isinstance(result, Exception):
                try:
                    raise result
                finally:
                    del result  # Its traceback refers to this frame, which forms a cycle.

    async def _read_span(
        self, table: TableConfig, span: KeyRange, limit: int, deadline_ms: float
    ) -> QueryResponse:
        await asyncio.sleep(0)  # a single node answers at once, so a scan would never yield
        name = self._get_table(table.id).name
        stream = TableStream(self._api, name, self._left_ms(deadline_ms))
        return await _translate(stream.read_page(span, limit, 0))


class NodeEngine:
    """Holds the engine, and replaces it after a restore, which voids all that it remembers."""

    def __init__(
        self,
        api: ApiService,
        get_ring: Callable[[], Ring],
        is_time_checked: Callable[[], bool],
        limit_deletion_ms: Callable[[int], int],
        get_rewinds: Callable[[], Rewinds],
    ) -> None:
        self._engine = Engine(
            NodeStore(api, get_ring, is_time_checked, limit_deletion_ms, get_rewinds)
        )
        self.upkeep: NodeUpkeep | None = None
        """Set while the node maintains transactional tables."""

    def measure_lag(self) -> UpkeepLag:
        return UpkeepLag() if self.upkeep is None else self.upkeep.measure_lag()

    def get(self) -> Engine:
        """Return the engine for the current catalog."""
        old = self._engine
        if old.store.is_superseded():
            self._engine = Engine(old.store.renew())
            self._engine.background.start(old.background.cancel())
        return self._engine


async def _translate[T](request: Awaitable[T]) -> T:
    """Raise a failure as the error type that the engine expects."""
    try:
        return await request
    except RequestFailed as error:
        if error.failure.unknown and error.operation_id:
            raise OutcomeUnknown(error.failure, error.operation_id) from None
        raise error.failure.error() from None
