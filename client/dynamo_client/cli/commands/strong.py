"""What get, put, touch and delete do on a strong table."""

from typing import Any

from dynamo_client.cli.output import DONE, NOT_APPLIED, NOT_FOUND, lenient, shown
from dynamo_client.cli.result import CommandResult, Target, touched
from dynamo_client.database import Database
from dynamo_client.strong import Conflict, StrongItem


async def get(db: Database, target: Target) -> CommandResult:
    """The value and its version."""
    item = await db.strong(target.table, lenient()).get(target.key, sort_key=target.sort_key)
    told = {**target.as_json(), **_as_json(item)}
    if not item.found:
        return CommandResult(NOT_FOUND, told, [], (f"{target.key!r} is not in {target.table}",))
    return CommandResult(DONE, told, [shown(item.value)], (f"version {item.version}",))


async def put(
    db: Database, target: Target, value: Any, if_version: int | None, ttl: str | None
) -> CommandResult:
    """Write, if the version is as expected."""
    table = db.strong(target.table, lenient())
    try:
        version = await table.put(
            target.key, value, if_version=if_version, sort_key=target.sort_key, ttl=ttl
        )
    except Conflict as conflict:
        return _conflict(target, conflict)
    told = {**target.as_json(), "outcome": "applied", "version": version}
    return CommandResult(DONE, told, [f"applied: version {version}"])


async def touch(
    db: Database, target: Target, ttl: str | None, if_version: int | None
) -> CommandResult:
    """Let the value live on, if the version is as expected."""
    table = db.strong(target.table, lenient())
    try:
        found = await table.touch(
            target.key, ttl=ttl, if_version=if_version, sort_key=target.sort_key
        )
    except Conflict as conflict:
        return _conflict(target, conflict)
    return touched(target, found)


async def delete(db: Database, target: Target, if_version: int | None) -> CommandResult:
    """Remove, if the version is as expected."""
    table = db.strong(target.table, lenient())
    try:
        await table.delete(target.key, if_version=if_version, sort_key=target.sort_key)
    except Conflict as conflict:
        return _conflict(target, conflict)
    return CommandResult(DONE, {**target.as_json(), "outcome": "applied"}, ["applied"])


def _conflict(target: Target, conflict: Conflict) -> CommandResult:
    told = {**target.as_json(), "outcome": "not applied", **_as_json(conflict.item)}
    return CommandResult(NOT_APPLIED, told, [], (f"not applied: {conflict}",))


def _as_json(item: StrongItem) -> dict[str, Any]:
    return {"found": item.found, "value": item.get(), "version": item.version}
