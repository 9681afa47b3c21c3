"""The requests to one table. The model checks each answer as it arrives."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from random import Random

from dynamo_bench.chaos.lifecycle.model import TableModel, Write
from dynamo_bench.chaos.lifecycle.tables.client import PAIR_PREFIX, TableClient
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually
from dynamo_client import (
    DynamoError,
    InvalidRequest,
    TransactionCancelled,
    TransactionConflict,
    Unavailable,
)

HOT_KEYS = (*(f"hot{n}" for n in range(6)), *(f"{PAIR_PREFIX}{n}" for n in range(2)))
COLD_KEYS, COLD_KEYS_MAX = 12, 120
"""Cold keys are written once, so that no later write hides their loss."""
SHORT_TTL_S, LONG_TTL_S = 2, 86_400
PAUSE_S = 0.12
TRANSIENT = (Unavailable, TransactionConflict, TransactionCancelled)

Request = Callable[[TableClient], Awaitable[Problem]]
"""Returns the error if it failed in a permitted way. Raises Violation otherwise."""


class TableLoad:
    """Hold `lock` to send a request, or to change the model."""

    def __init__(self, clients: Sequence[TableClient], rng: Random, patience_s: float) -> None:
        self.clients, self._rng, self._patience_s = clients, rng, patience_s
        kind = clients[0]
        self.name, self.lock = kind.name, asyncio.Lock()
        self.model = TableModel(kind.name, kind.keeps_siblings, not kind.is_transactional)
        self.excused: tuple[type[DynamoError], ...] = ()
        """The errors besides TRANSIENT that the current event may cause."""
        self.may_reopen = False
        """Whether the current event replaces the table, so that its handles may stay invalid."""
        self.pause_s = PAUSE_S
        """The longest pause between two requests."""
        self.counts = Counter[str]()
        self.last_error = ""
        self._failed: Callable[[], Awaitable[Problem]] | None = None
        self._last_writes: dict[str, tuple[TableClient, float]] = {}
        """By key, the client and the time at which its write ended."""

    async def run(self) -> None:
        """Send random requests until cancelled."""
        while True:
            await asyncio.sleep(self._rng.uniform(0, self.pause_s))
            async with self.lock:
                await self._send_random(self._rng.choice(self.clients))

    async def retry_failed(self) -> Problem:
        """Repeat a random request that has failed, until it succeeds. Return its error."""
        if self._failed is None:
            return None
        async with self.lock:
            # An event that excuses errors has dropped or lost the table, which doctor cannot know.
            if not (problem := None if self.excused else await self._failed()):
                self._failed = None
            return problem

    async def fill(self) -> None:
        for _ in range(COLD_KEYS):
            await self.insist(lambda client: self.put(client, self.name_new_key("cold")))

    async def insist(self, request: Request, client: TableClient | None = None) -> None:
        """Repeat a request until it succeeds. Raises Violation."""

        async def attempt() -> Problem:
            async with self.lock:
                return await request(client or self.clients[0])

        await eventually(attempt, self._patience_s)

    async def verify(self) -> None:
        """Require that every client can write, and finds exactly the model's items."""
        for client, key in zip(self.clients, HOT_KEYS[::-2], strict=False):
            await self.insist(partial(self.put, key=key), client)
            await self.insist(self.scan, client)
            if client.is_transactional:
                await self.insist(self.read_index, client)

    async def put_expiring(self) -> str:
        """Write an item with a short TTL, and return its key."""
        key = self.name_new_key("expiring")
        await self.insist(lambda client: self.put(client, key, SHORT_TTL_S))
        return key

    async def wait_for_expiry(self, key: str) -> None:
        async def find_item(client: TableClient) -> Problem:
            found: list[str] = []
            return await self.read(client, key, found) or (
                f"{found[0]} has not expired" if found else None
            )

        await self.insist(find_item)

    def name_new_key(self, prefix: str) -> str:
        return f"{prefix}{self.model.serial}"

    async def read(self, client: TableClient, key: str, found: list[str] | None = None) -> Problem:
        """Read a key, and append its values to `found`."""
        began_s = time.time()
        try:
            values = await client.read(key)
        except DynamoError as error:
            return self._tolerate(client, f"a read of {key}", error)
        self.model.check_read(key, values, began_s, time.time())
        self.counts["reads"] += 1
        if found is not None:
            found += values
        return None

    async def scan(self, client: TableClient) -> Problem:
        return await self._read_all(client, "a scan", client.scan)

    async def read_index(self, client: TableClient) -> Problem:
        return await self._read_all(client, "an index query", client.read_index)

    async def put(self, client: TableClient, key: str, ttl_s: int | None = None) -> Problem:
        await self._follow_last_write(client, key)
        write = self.model.begin_put(key, time.time(), ttl_s)
        return await self._write(client, write, client.put(key, str(write.value), ttl_s), ttl_s)

    async def delete(self, client: TableClient, key: str) -> Problem:
        await self._follow_last_write(client, key)
        return await self._write(client, self.model.begin_delete(key), client.delete(key), None)

    async def _follow_last_write(self, client: TableClient, key: str) -> None:
        """Wait until the next write is certain to win, as the model assumes."""
        writer, ended_s = self._last_writes.get(key, (client, 0.0))
        if writer is not client and client.unordered_s:
            await asyncio.sleep(ended_s + client.unordered_s - time.monotonic())

    async def _send_random(self, client: TableClient) -> None:
        rng, keys = self._rng, list(self.model.contents)
        draw, hot = rng.random(), rng.choice(HOT_KEYS)
        if draw < 0.35:
            await self._track(partial(self.put, client, hot, rng.choice((None, LONG_TTL_S))))
        elif draw < 0.45:
            await self._track(partial(self.delete, client, hot))
        elif draw < 0.50 and len(keys) < COLD_KEYS_MAX:
            await self.put(client, self.name_new_key("cold"), rng.choice((None, LONG_TTL_S)))
        elif draw < 0.51 and len(keys) < COLD_KEYS_MAX:
            await self.put(client, self.name_new_key("expiring"), SHORT_TTL_S)
        elif draw < 0.98:
            key = rng.choice((hot, rng.choice(keys or HOT_KEYS)))
            await self._track(partial(self.read, client, key))
        else:
            await self._track(partial(rng.choice((self.scan, self.read_index)), client))

    async def _track(self, request: Callable[[], Awaitable[Problem]]) -> None:
        if await request() and self._failed is None:
            self._failed = request

    async def _read_all(
        self, client: TableClient, what: str, read: Callable[[], Awaitable[list[tuple[str, str]]]]
    ) -> Problem:
        began_s = time.time()
        try:
            items = await read()
        except DynamoError as error:
            return self._tolerate(client, what, error)
        try:
            self.model.check_scan(items, began_s, time.time())
        except Violation as violation:
            raise Violation(f"{violation} (in {what})") from None
        self.counts["scans"] += 1
        return None

    async def _write(
        self, client: TableClient, write: Write, request: Awaitable[None], ttl_s: int | None
    ) -> Problem:
        try:
            await request
        except DynamoError as error:
            if isinstance(error, Unavailable) and error.outcome == "unknown":
                self.model.doubt(write, time.time())
                self.counts["unknown outcomes"] += 1
            else:
                self.model.reject(write)
            what = "put" if write.value else "delete"
            return self._tolerate(client, f"a {what} of {write.key}", error)
        finally:
            self._last_writes[write.key] = client, time.monotonic()
        self.model.acknowledge(write, time.time(), ttl_s)
        self.counts["writes"] += 1
        return None

    def _tolerate(self, client: TableClient, what: str, error: DynamoError) -> str:
        problem = f"{self.name}: {what} failed with {type(error).__name__}: {error}"
        if not isinstance(error, (*TRANSIENT, *self.excused)):
            raise Violation(problem)
        if self.may_reopen and isinstance(error, InvalidRequest):
            client.reopen()
        self.counts["errors"] += 1
        self.last_error = problem
        return problem
