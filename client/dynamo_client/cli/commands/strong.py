"""The strong-table variants of the commands in `items`."""

from typing import Any

from dynamo.codecs.json_view import format_value
from dynamo.errors import InvalidRequest
from dynamo_client.cli.output import DONE, NOT_APPLIED, lenient_codec
from dynamo_client.cli.result import (
    CommandResult,
    Target,
    describe_expiry,
    not_found,
    note_expiry,
    touch_result,
)
from dynamo_client.database import Database
from dynamo_client.errors import NotFound, OutOfBounds
from dynamo_client.strong import Conflict, StrongItem


async def get(db: Database, target: Target) -> CommandResult:
    item = await db.strong(target.table, lenient_codec(db, target.table)).get(
        target.key, sort_key=target.sort_key
    )
    report = {**target.as_json(), **_as_json(item)}
    if not item.found:
        return not_found(target, report)
    notes = (f"version {item.version}", *note_expiry(report))
    return CommandResult(DONE, report, [format_value(item.value)], notes)


async def put(
    db: Database, target: Target, value: Any, if_version: int | None, ttl: str | None
) -> CommandResult:
    table = db.strong(target.table, lenient_codec(db, target.table))
    try:
        version = await table.put(
            target.key, value, if_version=if_version, sort_key=target.sort_key, ttl=ttl
        )
    except Conflict as conflict:
        return _conflict(target, conflict)
    report = {**target.as_json(), "outcome": "applied", "version": version}
    return CommandResult(DONE, report, [f"applied: version {version}"])


async def touch(
    db: Database, target: Target, ttl: str | None, if_version: int | None
) -> CommandResult:
    table = db.strong(target.table, lenient_codec(db, target.table))
    try:
        found = await table.touch(
            target.key, ttl=ttl, if_version=if_version, sort_key=target.sort_key
        )
    except Conflict as conflict:
        return _conflict(target, conflict)
    return touch_result(target, found)


async def increment(
    db: Database,
    target: Target,
    amount: int,
    *,
    minimum: int | None,
    maximum: int | None,
    create: bool,
    ttl: str | None,
) -> CommandResult:
    if target.table in db.view().by_name and not db.is_strong(target.table):
        raise InvalidRequest(f"{target.table} is not a strong table; in a CRDT table, use `count`")
    report = {**target.as_json(), "outcome": "not applied"}
    try:
        number = await db.strong(target.table).increment(
            target.key,
            amount,
            minimum=minimum,
            maximum=maximum,
            create=create,
            sort_key=target.sort_key,
            ttl=ttl,
        )
    except NotFound:
        return not_found(target, {**report, "found": False})
    except OutOfBounds as refusal:
        notes = (f"not applied: {refusal}",)
        return CommandResult(NOT_APPLIED, {**report, "value": refusal.value}, [], notes)
    return CommandResult(DONE, {**report, "outcome": "applied", "value": number}, [str(number)])


async def delete(db: Database, target: Target, if_version: int | None) -> CommandResult:
    table = db.strong(target.table, lenient_codec(db, target.table))
    try:
        await table.delete(target.key, if_version=if_version, sort_key=target.sort_key)
    except Conflict as conflict:
        return _conflict(target, conflict)
    return CommandResult(DONE, {**target.as_json(), "outcome": "applied"}, ["applied"])


def _conflict(target: Target, conflict: Conflict) -> CommandResult:
    report = {**target.as_json(), "outcome": "not applied", **_as_json(conflict.item)}
    return CommandResult(NOT_APPLIED, report, [], (f"not applied: {conflict}",))


def _as_json(item: StrongItem) -> dict[str, Any]:
    return {
        "found": item.found,
        "value": item.get(),
        "version": item.version,
        **describe_expiry(item),
    }
