"""The workload's requests as calls of `db.transactions`."""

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
    KEEP,
    Action,
    ConditionFailed,
    Database,
    Field,
    Index,
    OutcomeUnknown,
    TableExists,
    TransactionCancelled,
    TransactionConflict,
    Unavailable,
)
from transaction_simulation.service import serve

INDEX = "by-shelf"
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
        self,
        db: Database,
        *,
        is_served: bool = False,
        regions: Mapping[str, dict[str, int]] | None = None,
    ) -> None:
        self._regions = regions or {}
        self.db, self._tx = db, serve(db.transactions) if is_served else db.transactions

    async def create(self, table: str) -> None:
        index = Index(INDEX, "shelf", Field("balance", "number"))
        options = {"indexes": [index], "change_log": True, "expiry": Field("expires_s", "number")}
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
            await actions[0].table.update(actions[0].key, actions[0].fn)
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
        page = await self._tx.read_log(log, int(shard[1]), after=after, limit=50)
        return [
            Change(sequence, parse_item(table, key.decode()), _decode(old), _decode(new), is_expiry)
            for sequence, key, _, old, new, _, is_expiry in page.records
        ]

    async def sweep(self) -> None:
        for table in TABLES:
            await self._tx.sweep(table)


def _run_step(step: Step, stored: Any) -> Any:
    old = _decode(stored)
    if not step.holds(old):
        raise ConditionFailed(stored)
    new = step.apply(old)
    return KEEP if step.effect == "keep" else new and {**new._asdict(), "trail": [*new.trail]}


def _decode(stored: Any) -> Value | None:
    return stored and Value(**{**stored, "trail": tuple(stored["trail"])})


async def _collect(table: str, records: Any) -> list[tuple[Item, Value]]:
    return [(parse_item(table, each.key.decode()), _decode(each.value)) async for each in records]
