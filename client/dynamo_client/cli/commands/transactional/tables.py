"""`dynamo table describe`, `alter` and `list`."""

import asyncio
from contextlib import suppress
from itertools import batched
from typing import Any

from dynamo.config import STRONG_IS_GLOBAL, format_regions
from dynamo.errors import AccessDenied, InvalidRequest, PermissionDenied, UnknownTable
from dynamo.security.transactional import name_items, qualify
from dynamo.transactions.table_model import Description, TableModel, build_model, summarize
from dynamo.transactions.tables import needs_backfill
from dynamo_client.cli.output import DONE, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import choose_change_timeout_ms
from dynamo_client.database import Database

CONCURRENT_TABLES = 32
_SHOWN_SETTINGS = ("n", "compression", "settling")


async def describe(db: Database, name: str, tables: dict[str, dict[str, Any]]) -> CommandResult:
    """`tables` has the settings of the table that stores the items."""
    description, settings = await _fetch_description(db, name), tables.get(name_items(name), {})
    rows = summarize(description)
    if settings.get("regions"):
        regions, is_moving = await db.transactions.describe_regions(name)
        settings = {**settings, "regions": regions, "settling": is_moving}
        rows.append(("regions", format_regions(regions.items())))
    rows += [(key, str(settings[key])) for key in _SHOWN_SETTINGS if key in settings]
    return CommandResult(DONE, {"table": name, **settings, **description}, format_columns(rows))


async def describe_all(db: Database) -> dict[str, Description]:
    """Describe the tables on which the user has a grant."""
    found: dict[str, Description] = {}

    async def add(name: str) -> None:
        with suppress(UnknownTable, AccessDenied):  # dropped meanwhile
            found[name] = await _fetch_description(db, name)

    names = await db.transactions.list_tables()
    for chunk in batched(names, CONCURRENT_TABLES, strict=False):
        await asyncio.gather(*map(add, chunk))
    return dict(sorted(found.items()))


async def alter_settings(db: Database, model: TableModel, settings: dict[str, Any]) -> None:
    """Alter the table that stores the items. A denial must not suggest a grant on that table."""
    name = model.info.name
    if settings.get("ttl"):
        raise InvalidRequest(f"items of {name} expire by a field; omit ttl and use --ttl-field")
    if settings.get("quorum") == "local":
        raise InvalidRequest(f"{name}: {STRONG_IS_GLOBAL}")
    if "regions" in settings:
        settings = dict(settings)
        await db.transactions.move_table(name, settings.pop("regions"), wait=False)
    try:
        if settings:
            await db.alter_table(
                name_items(name), timeout_ms=choose_change_timeout_ms(db), **settings
            )
    except PermissionDenied:
        needed = qualify(name, db.view().by_name) if [*settings] == ["n"] else "all tables (`*`)"
        raise PermissionDenied(
            f"changing {', '.join(settings)} of {name} needs admin access to {needed}"
        ) from None


async def _fetch_description(db: Database, name: str) -> Description:
    info = await db.transactions.describe_table(name)
    progress = await db.transactions.measure_backfill(name) if needs_backfill(info) else None
    return build_model(info).describe(progress)
