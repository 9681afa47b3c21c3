"""One region's load on every kind of table. It is open: a stalled request delays no other."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from random import Random
from typing import Any, get_args

from dynamo.strong.register import Verdict
from dynamo.testing.checkers.linearizability import Call
from dynamo.testing.checkers.register_model import RegisterRequest, RegisterResult
from dynamo_bench.chaos.load.client import ChaosClient
from dynamo_bench.chaos.load.journal import Journal, Status
from dynamo_bench.chaos.regions.cluster import REGIONS
from dynamo_bench.chaos.regions.history import (
    BASKET,
    CANARY,
    CARDS,
    DIGIT_BASE,
    GROUPS,
    HOT_COUNTER,
    KEYS,
    LEDGER,
    PAYMENTS,
    PROFILE,
    STOCK,
    TALLY,
    UNITS,
    Attempt,
    ClientHistory,
    FinalValues,
    Kind,
    Service,
)
from dynamo_bench.chaos.transactions.native import NativeGateway
from dynamo_bench.chaos.transactions.workload import Mix, Workload
from dynamo_bench.harness.concurrency import for_each
from dynamo_client import (
    RAW,
    Action,
    Conflict,
    Database,
    DynamoError,
    OutcomeUnknown,
    StrongItem,
    TransactionCancelled,
    TransactionConflict,
    Unavailable,
)

IDS_PER_CLIENT = 1_000_000
VALUE_BYTES = 64
DIGITS_PER_CLIENT = 10
"""Of each counter; all clients' digits must fit in 63 bits."""
TURN_S = 4.0
"""How long all clients use one article, register and group of accounts."""
CHARGE_ATTEMPTS, READS_IN_FLIGHT = 3, 32
REPEAT_AFTER_S = 1.0
"""By then a transaction has been cleaned up, and only its receipt prevents a second charge."""
CREATED = "new-"
"""The key prefix of the items that are written once."""


class SoldOut(Exception):
    """The article has no unit left."""


class RegionLoad:
    def __init__(self, db: Database, region: str, seed: int, places: dict[str, int]) -> None:
        """`places` is the `regions` of the transactional tables."""
        self._db, self._region, self._number = db, region, REGIONS.index(region)
        self._rng = rng = Random(f"{seed} {region}")
        self._ids = count(first_id := self._number * IDS_PER_CLIENT + 1)
        self._increments = count()
        self._journal = Journal(self._number, time.monotonic)
        self.history = ClientHistory(self._journal.steps)
        tables = {name: db.table(name, RAW) for name in (BASKET, PROFILE, LEDGER)}
        self._items = ChaosClient(region, tables, self._journal, rng, KEYS, VALUE_BYTES)
        gateway = NativeGateway(db.transactions, places)
        self.workload = Workload([gateway], self.history.transactions, rng, time.time, first_id)
        self._is_stopping = False

    async def run(self, has_canary: bool) -> None:
        """Generate load until `stop`, and wait for the requests in flight."""
        streams: list[tuple[float, Callable[[], Coroutine[Any, Any, None]]]] = [
            (15, lambda: self._items.operate(time.monotonic())),
            (5, self._increment),
            (5, partial(self._attempt, "increment", HOT_COUNTER, 1, self._increment_hot_counter)),
            (2, self._swap),
            (1.5, self._sell),
            (1, lambda: self.workload.work(Mix(), _count_turns() % GROUPS, 0.7)),
            (5, partial(self._create, "local", partial(self._put, BASKET))),
            (2, partial(self._create, "global", partial(self._put, LEDGER))),
            (2, partial(self._create, "strong", lambda key: self._db.strong(STOCK).put(key, 1))),
            (2, partial(self._create, "transaction", self._charge)),
            (10, self._note_region),
            *([(2, self._write_canary)] if has_canary else []),
        ]
        async with asyncio.TaskGroup() as tasks:

            async def repeat(per_s: float, send: Callable[[], Coroutine[Any, Any, None]]) -> None:
                while not self._is_stopping:
                    tasks.create_task(send())
                    await asyncio.sleep(self._rng.uniform(0.5, 1.5) / per_s)

            for stream in streams:
                tasks.create_task(repeat(*stream))

    def stop(self) -> None:
        self._is_stopping = self.workload.is_stopping = True

    async def read_final_values(self, keys: dict[str, list[str]]) -> FinalValues:
        """Read these keys, given by the kind of their writes. Raises DynamoError."""
        values: FinalValues = {kind: {} for kind in get_args(Kind)}

        async def read(name: tuple[str, str]) -> None:
            values[name[0]][name[1]] = await self._read_final_value(*name)

        names = [(kind, key) for kind in keys for key in keys[kind]]
        await for_each(names, read, in_flight=READS_IN_FLIGHT)
        return values

    async def _read_final_value(self, kind: str, key: str) -> Any:
        db = self._db
        if kind == "increment":
            return await db.table(TALLY).counter(key).get() or 0
        if kind == "sale":
            return (await db.strong(STOCK).get(key)).get([])
        if kind == "strong":
            return (await db.strong(STOCK).get(key)).version
        if kind == "transaction":
            charges = await asyncio.gather(*map(db.transactions.table(PAYMENTS).get, _pair(key)))
            return [each or 0 for each in charges]
        return len((await db.table(BASKET if kind == "local" else LEDGER, RAW).get(key)).values)

    async def _create(self, service: Service, write: Callable[[str], Awaitable[object]]) -> None:
        key = f"{CREATED}{next(self._ids)}"
        await self._attempt(service, key, 1, lambda: write(key))

    async def _put(self, table: str, key: str) -> None:
        await self._db.table(table, RAW).put(key, b"1")

    async def _charge(self, key: str) -> None:
        """Count a charge on two items. Repeat it with its token, sometimes even after a success."""
        transactions = self._db.transactions
        table = transactions.table(PAYMENTS)
        actions = [Action(table, each, lambda old: (old or 0) + 1) for each in _pair(key)]
        try:
            await transactions.write(actions, token=key)
        except OutcomeUnknown:
            for _ in range(0 if self._is_stopping else CHARGE_ATTEMPTS):
                with suppress(Unavailable, TransactionCancelled, TransactionConflict):
                    await transactions.write(actions, token=key)
                    return
            raise
        if self._rng.random() < 0.3:
            await asyncio.sleep(REPEAT_AFTER_S)
            with suppress(Unavailable, TransactionCancelled, TransactionConflict):
                await transactions.write(actions, token=key)

    async def _increment(self) -> None:
        number, digit = divmod(next(self._increments), DIGITS_PER_CLIENT)
        key, amount = f"c{number}", DIGIT_BASE ** (self._number * DIGITS_PER_CLIENT + digit)
        counter = self._db.table(TALLY).counter(key)
        await self._attempt("increment", key, amount, lambda: counter.add(amount))

    async def _increment_hot_counter(self) -> None:
        await self._db.table(TALLY).counter(HOT_COUNTER).add(1)

    async def _sell(self) -> None:
        article, order = f"article{_count_turns()}", next(self._ids)

        def take(orders: list[int] | None) -> list[int]:
            if len(orders or ()) >= UNITS:
                raise SoldOut
            return [*(orders or ()), order]

        stock = self._db.strong(STOCK)
        await self._attempt("sale", article, order, lambda: stock.update(article, take))

    async def _swap(self) -> None:
        """Read a register, and replace that version."""
        table, key = self._db.strong(STOCK, RAW), f"register{_count_turns() // 2}"
        calls, payload = self.history.registers[key], b"%d" % next(self._ids)

        def record_read(item: StrongItem) -> None:
            result = RegisterResult(Verdict.READ, item.version, item.get())
            calls.append(Call(began, time.monotonic(), RegisterRequest(is_read=True), result))

        began = time.monotonic()
        try:
            record_read(item := await table.get(key))
            began, request = time.monotonic(), RegisterRequest(payload, item.version)
            version = await table.put(key, payload, if_version=item.version)
        except Conflict as conflict:
            record_read(conflict.item)
        except OutcomeUnknown:
            calls.append(Call(began, inf, request, None))
        except Unavailable:
            return
        else:
            result = RegisterResult(Verdict.APPLIED, version)
            calls.append(Call(began, time.monotonic(), request, result))

    async def _write_canary(self) -> None:
        with suppress(Unavailable):
            await self._db.table(CARDS, RAW).put(f"card{next(self._ids)}", CANARY)

    async def _note_region(self) -> None:
        self.history.regions.append((time.monotonic(), self._db.region))

    async def _attempt(
        self, kind: Kind, key: str, value: int, write: Callable[[], Awaitable[object]]
    ) -> None:
        began = time.monotonic()
        status: Status = "not applied"
        try:
            await write()
            status = "ok"
        except OutcomeUnknown:
            status = "unknown"
        except Unavailable, SoldOut, TransactionCancelled, TransactionConflict:
            pass
        except DynamoError as error:
            self.history.errors.append(f"a {kind} write in {self._region}: {error!r}")
        self.history.attempts.append(Attempt(kind, key, value, began, time.monotonic(), status))


def _pair(key: str) -> tuple[str, str]:
    return key, f"{key} copy"


def _count_turns() -> int:
    return int(time.monotonic() / TURN_S)
