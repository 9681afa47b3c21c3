"""Lets a user who may not create tables run a workload in an unused table.

The run's keys begin with a scratch name, so it overwrites nothing and can find its items again.

See design/performance.md#scratch-tables.
"""

import re
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import typer

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.scratch import build_own_name, is_abandoned, is_scratch_name
from dynamo_bench.harness.tables import TableTemplate
from dynamo_bench.tuning.workloads.items import Items, Keyed, open_items
from dynamo_client import AccessDenied, Database, DynamoError

DELETES_AT_ONCE = 64
_IN_PLACE_KEY = re.compile(rb"(item|thread)[0-9]+")
"""What `--in-place` leaves behind."""


@asynccontextmanager
async def borrow_table(db: Database, table: TableTemplate, planned_s: float) -> AsyncIterator[str]:
    """Yield a key prefix, and delete its items afterwards, also when cancelled.

    Raises CannotMeasure if the table may hold an application's items, or DynamoError.
    """
    items, name = await open_items(db, table.name, table.kind), build_own_name(db, planned_s)
    if not await _is_unused(items):
        raise CannotMeasure(
            f"you may not create a scratch table, and {table.name} may hold real items; use an "
            "administrator or an empty --table, or pass --in-place, which can overwrite items"
        )
    await _delete(items, lambda owner: is_abandoned(owner, db.time_ms() / 1000))
    typer.echo(f"You may not create tables; using the keys {name}/… of {table.name}.", err=True)
    try:
        yield f"{name}/"
    finally:
        try:
            await _delete(items, lambda owner: owner == name)
        except DynamoError as error:
            typer.echo(f"Could not delete {name}/…: {error}. A later run will.", err=True)


async def _is_unused(items: Items) -> bool:
    try:
        async for item in items.list_all():
            if not (is_scratch_name(_find_owner(item)) or _IN_PLACE_KEY.fullmatch(item.key)):
                return False
    except AccessDenied:
        return False
    return True


async def _delete(items: Items, is_chosen: Callable[[str], bool]) -> None:
    chosen: list[Keyed] = []

    async def flush() -> None:
        await for_each(chosen, lambda at: items.delete(at.key, at.sort_key), in_flight=len(chosen))
        chosen.clear()

    async for item in items.list_all():
        if is_chosen(_find_owner(item)):
            chosen.append(item)
        if len(chosen) == DELETES_AT_ONCE:
            await flush()
    await flush()


def _find_owner(item: Keyed) -> str:
    return item.key.partition(b"/")[0].decode(errors="replace")
