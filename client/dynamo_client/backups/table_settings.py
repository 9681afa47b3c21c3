"""The settings that a snapshot saves for each table, and those that a restore gives it."""

from dataclasses import fields
from typing import Any

from dynamo.config import TableConfig
from dynamo.inputs.errors import warn
from dynamo.model.system_tables import is_auxiliary
from dynamo_client._cluster.view import View
from dynamo_client.backups.restore_control import fetch_topology
from dynamo_client.database import Database

_SETTINGS = [field for field in fields(TableConfig) if field.name not in ("id", "name")]


async def fetch_targets(db: Database, view: View) -> list[TableConfig]:
    """Return the view's tables as they will be once altered. Raises Unavailable.

    The R and W that a view shows during a transition overlap only together with `extra`.
    """
    tables = list(view.tables.values())
    if not any(table.is_settling for table in tables):
        return tables
    targets = {table.id: table for table in (await fetch_topology(db)).schema.tables}
    return [targets.get(table.id, table) for table in tables]


def fit_settings(saved: dict[str, Any], holders: int) -> dict[str, Any]:
    """Return the options that create a saved table on `holders` nodes."""
    # Defaults are left out, because a cluster of an older release rejects newer settings.
    settings = {
        field.name: saved[field.name]
        for field in _SETTINGS
        if saved.get(field.name, field.default) != field.default
    }
    n = min(saved["n"], holders)
    quorums = {letter: _fit_quorum(saved, letter, n) for letter in "rw"}
    return settings | {"n": n, **quorums}


def warn_if_different(saved: dict[str, Any], table: TableConfig, holders: int) -> None:
    """Warn if a restored table lacks its saved settings, and give the command that sets them."""
    if is_auxiliary(table.name):
        return
    wanted = fit_settings(saved, saved["n"])
    differing = {
        field.name: value
        for field in _SETTINGS
        if (value := wanted.get(field.name, field.default)) != getattr(table, field.name)
        and not (table.is_strong and field.name in ("r", "w", "sloppy"))
    }
    if not differing:
        return
    actual = _format_settings({name: getattr(table, name) for name in differing})
    expected = _format_settings(differing)
    first = "add nodes, then " if saved["n"] > holders else ""
    warn(
        table.name,
        f"this table has {actual}, but had {expected} when it was backed up; "
        f"{first}run `dynamo table alter {table.name} {expected}` to match the backup",
    )


def _fit_quorum(saved: dict[str, Any], letter: str, n: int) -> int:
    """Cap R or W at N. A majority stays a majority, so that a node may still fail."""
    quorum: int = saved[letter]
    majority = saved["n"] // 2 + 1
    if quorum < majority:  # Earlier releases saved the quorums of a transition.
        quorum = min(quorum + saved.get("extra", 0), majority)
    return n // 2 + 1 if quorum == majority else min(quorum, n)


def _format_settings(settings: dict[str, Any]) -> str:
    return " ".join(
        f"{name}={'null' if value is None else str(value).lower()}"
        for name, value in settings.items()
    )
