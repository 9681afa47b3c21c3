"""The workload's requests as calls of `db.transactions`."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from dynamo_bench.chaos.transactions.history import (
    EARLY,
    LATE,
    TABLES,
    Change,
    Item,
    Shard,
    Step,
    Value,
    parse_item,
)
from dynamo_bench.chaos.transactions.workload import Failed
from dynamo_client import (
    DELETE,
    KEEP,
    Action,
    ConditionFailed,
    Field,
    Index,
    OutcomeUnknown,
    TableExists,
    TransactionCancelled,
    TransactionConflict,
    Transactions,
    Unavailable,
)

INDEX = "by-shelf"
SEGMENTS = 32
EXPECTED_ERRORS = (Unavailable, ConditionFailed, TransactionCancelled, TransactionConflict)


def translate_error(error: Exception) -> Failed:
    reasons = error.reasons if isinstance(error, TransactionCancelled) else [error]
    false_tests = [at for at, each in enumerate(reasons) if isinstance(each, ConditionFailed)]
    if false_tests:
        return Failed("rejected", str(error), false_tests)
    return Failed("unknown" if isinstance(error, OutcomeUnknown) else "not applied", str(error))


class NativeRequests:
    """Has the methods of `Gateway`, but raises the client's own errors."""

    def __init__(
        self, transactions: Transactions, regions: Mapping[str, dict[str, int]] | None = None
    ) -> None:
        """`regions` is by table."""
        self._tx, self._regions = transactions, regions or {}

    async def create(self, table: str) -> None:
        index = Index(INDEX, "shelf", Field("balance", "number"))
        options: dict[str, Any] = {
            "indexes": [index],
            "change_log": True,
            "expiry": Field("expires_s", "number"),
        }
        with suppress(TableExists):
            await self._tx.create_table(
                table, regions=self._regions.get(table), **(options if table == EARLY else {})
            )

    async def extend(self) -> None:
        indexes = (Index(INDEX, "shelf"),)
        await self._tx.alter_table(
            LATE, lambda spec: spec._replace(indexes=indexes, change_log=True)
        )

    async def write(self, steps: Sequence[Step], token: str | None) -> None:
        actions = [
            Action(self._tx.table(step.item.table), step.item.key, partial(_run_step, step))
            for step in steps
        ]
        if len(actions) == 1 and token is None:
            await self._tx.table(steps[0].item.table).update(actions[0].key, actions[0].fn)
        else:
            await self._tx.write(actions, token=token)

    async def read(self, items: Sequence[Item]) -> list[Value | None]:
        names = [(self._tx.table(item.table), item.key) for item in items]
        if len(names) == 1:
            return [_decode(await names[0][0].get(names[0][1]))]
        return [*map(_decode, await self._tx.read(names))]

    async def query(self, table: str, shelf: str) -> list[tuple[Item, Value]]:
        return await _collect(table, self._tx.table(table).query_index(INDEX, shelf))

    async def scan(self, table: str) -> list[tuple[Item, Value]]:
        return await _collect(table, self._tx.table(table).scan())

    async def list_shards(self, table: str) -> list[Shard]:
        log = (await self._tx.describe_table(table)).log
        return [(table, str(number)) for number in range(log.shards if log else 0)]

    async def read_log(self, shard: Shard, after: int | None) -> list[Change]:
        table = shard[0]
        log = (await self._tx.describe_table(table, cached=True)).log
        log = log or (await self._tx.describe_table(table)).log
        assert log is not None, "only a table with a log has shards"
        page = await self._tx.read_log(log, int(shard[1]), after=after, limit=50)
        return [
            Change(sequence, parse_item(table, key.decode()), _decode(old), _decode(new), is_expiry)
            for sequence, key, _, old, new, _, is_expiry in page.records
        ]

    async def sweep(self) -> None:
        for table in TABLES:
            await self._tx.sweep(table)


class _ConcurrentRequests(NativeRequests):
    """For tables that span regions, where a scan takes round trips for each partition."""

    async def scan(self, table: str) -> list[tuple[Item, Value]]:
        scans = (self._tx.table(table).scan(segment=n, segments=SEGMENTS) for n in range(SEGMENTS))
        parts = await asyncio.gather(*(_collect(table, each) for each in scans))
        return [each for part in parts for each in part]

    async def sweep(self) -> None:
        await asyncio.gather(*map(self._tx.sweep, TABLES))


class NativeGateway:
    """A `Gateway` on a real connection."""

    hides_expired = True

    def __init__(self, transactions: Transactions, regions: dict[str, int]) -> None:
        self._requests = _ConcurrentRequests(transactions, dict.fromkeys(TABLES, regions))

    def __getattr__(self, method: str) -> Any:
        async def request(*arguments: Any) -> Any:
            try:
                return await getattr(self._requests, method)(*arguments)
            except EXPECTED_ERRORS as error:
                raise translate_error(error) from None

        return request


def _run_step(step: Step, stored: Any) -> Any:
    old = _decode(stored)
    if not step.holds(old):
        raise ConditionFailed(stored)
    new = step.apply(old)
    if step.effect == "keep":
        return KEEP
    return {**new._asdict(), "trail": [*new.trail]} if new else DELETE


def _decode(stored: Any) -> Value | None:
    return Value(**{**stored, "trail": tuple(stored["trail"])}) if stored else None


async def _collect(table: str, records: Any) -> list[tuple[Item, Value]]:
    found = [(each.key.decode(), _decode(each.value)) async for each in records]
    return [(parse_item(table, key), value) for key, value in found if value]
