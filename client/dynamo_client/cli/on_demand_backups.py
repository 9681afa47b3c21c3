"""The DynamoDB gateways' on-demand backups in `dynamo backup list`, `verify` and `delete`."""

import asyncio
from pathlib import Path

from dynamo.errors import InvalidRequest
from dynamo.util.quantities import format_count
from dynamo_client.backups.keys import load_optional_keyring
from dynamo_client.backups.repository.files import LocationError
from dynamo_client.backups.repository.suggestions import suggest_location
from dynamo_client.backups.single_table.on_demand import (
    OnDemandBackups,
    choose_on_demand,
    parse_on_demand_id,
)
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.result import CommandResult

_COLUMNS = ("id", "kind", "table", "name", "taken", "items", "bytes", "key")


def add_on_demand(
    listed: CommandResult, location: str, cluster: str | None, table: str | None, has_others: bool
) -> CommandResult:
    """Extend the list of the clusters' backups. `--cluster` selects none of these."""
    backups, problems, status = [], [], listed.status
    try:
        if cluster is None:
            found = OnDemandBackups(location)
            usable = [each for each in found.list_of(table) if each.stored.id not in found.problems]
            backups = [each.describe() for each in usable]
            problems = [f"{id} is unusable: {why}" for id, why in found.problems.items()]
            status = NOT_APPLIED if problems else status
    except LocationError as error:
        problems = [f"on-demand backups are not listed: {error}"]
    rows = [tuple(str(each[name]) for name in _COLUMNS) for each in backups]
    lines, notes = [*listed.lines], (*listed.notes, *problems)
    remedy = suggest_location(location)
    if rows:
        lines = [*([*lines, ""] if has_others else ()), *format_columns([_COLUMNS, *rows])]
    is_missing = not (location.startswith("s3://") or Path(location).expanduser().exists())
    if is_missing:  # No failure, because scripts list before their first backup.
        notes = (f"{location} does not exist, so it has no backups; check the path", *notes)
    elif not (rows or has_others or problems):
        subject = "backups" if table is None else f"backups of {table}"
        notes = (f"{location} has no {subject}; {remedy or 'check the path'}", *notes)
    elif remedy:
        notes = (*notes, f"{remedy}; list that separately")
    report = {"on_demand": backups, "problems": [*listed.json["problems"], *problems]}
    return CommandResult(status, listed.json | report | {"exists": not is_missing}, lines, notes)


def verify_on_demand(
    location: str, backup: str | None, cluster: str | None, key_file: str | None
) -> CommandResult | None:
    """Return None if the options select a cluster's backup. Raises DynamoError."""
    chosen = choose_on_demand(location, backup, cluster, load_optional_keyring(key_file))
    if chosen is None:
        return None
    chosen.verify()
    line = (
        f"{chosen.stored.id}: intact, {format_count(chosen.stored.items, 'item')} of {chosen.table}"
    )
    return CommandResult(DONE, chosen.describe(), [line])


def delete_on_demand(
    location: str, backup: str | None, cluster: str | None, *, yes: bool, delete_versions: bool
) -> CommandResult | None:
    """Return None if the options select a cluster's backups. Raises DynamoError."""
    if (id := parse_on_demand_id(backup, cluster)) is None:
        return None
    if delete_versions:
        raise InvalidRequest("the versions of an on-demand backup stay; omit --delete-versions")
    found = OnDemandBackups(location)
    if id not in found.problems:
        found.select(id, None)
    if not yes:
        raise InvalidRequest(f"this would delete {id}; add --yes to do so")
    asyncio.run(found.archive.delete(id))
    return CommandResult(DONE, {"deleted": [id]}, [f"deleted {id}"])
