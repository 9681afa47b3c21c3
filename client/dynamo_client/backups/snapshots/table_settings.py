"""The settings that a snapshot saves for each table, and those that a restore gives it."""

from collections.abc import Container
from dataclasses import fields
from typing import Any

from dynamo.config import TableConfig, format_regions
from dynamo.limits import Limits
from dynamo.model.effective_tables import get_effective_settings
from dynamo.model.restores import RESTORING_FLAG
from dynamo.model.system_tables import is_auxiliary
from dynamo.toolkit.inputs.errors import warn
from dynamo_client._cluster.view import View
from dynamo_client.backups.regions.mapping import RegionMap, is_global
from dynamo_client.backups.restoring.restore_control import fetch_topology
from dynamo_client.database import Database

_REGIONAL = ("regions", "quorum")
_LIMITS = ("value_bytes_max", "siblings_max")
_SETTINGS = [field for field in fields(TableConfig) if field.name not in ("id", "name", *_REGIONAL)]


async def save_tables(db: Database, view: View, skipped: Container[str]) -> list[dict[str, Any]]:
    """Return `Manifest.tables`. Raises Unavailable."""
    return [
        save_settings(table) | ({RESTORING_FLAG: True} if table.id in view.restoring else {})
        for table in await fetch_targets(db, view)
        if table.name not in skipped
    ]


async def fetch_targets(db: Database, view: View) -> list[TableConfig]:
    """Return the view's tables as they will be once altered. Raises Unavailable.

    The R and W that a view shows during a transition overlap only together with `extra`. A table
    that is being restored shows no limits.
    """
    tables = list(view.tables.values())
    if not (view.restoring or any(table.is_settling for table in tables)):
        return tables
    targets = {table.id: table for table in (await fetch_topology(db)).schema.tables}
    return [targets.get(table.id, table) for table in tables]


def save_settings(table: TableConfig) -> dict[str, Any]:
    """Return a table's entry in a manifest. Without regions, it has the fields of release 0.2.0."""
    settings = get_effective_settings(table)
    for name in ("codec", "pr"):
        if settings[name] is None:
            del settings[name]
    if table.former_ttls:
        settings["former_ttls"] = [list(change) for change in table.former_ttls]
    if table.regions:
        return settings | {"regions": [list(pair) for pair in table.regions]}
    return {name: value for name, value in settings.items() if name not in _REGIONAL}


def place_settings(saved: dict[str, Any], regions: RegionMap) -> dict[str, Any]:
    """Return the options that create a saved table in a cluster. Raises InvalidRequest."""
    if not (placed := regions.place(saved)):
        return fit_settings(saved, regions.holders)
    counts = list(placed.values())
    settings = fit_settings(saved, sum(counts) if is_global(saved) else counts[0])
    is_rows = is_auxiliary(saved["name"]) and saved["conflict_rule"] != "strong"
    if saved.get("quorum") == "global" or is_rows:
        settings["quorum"] = "global"
        settings.pop("pr", None)
    return settings | {"regions": [list(pair) for pair in placed.items()]}


def fit_settings(saved: dict[str, Any], holders: int) -> dict[str, Any]:
    """Return the options that create a saved table on `holders` nodes, without its regions."""
    # Defaults are left out, because a cluster of the last release may lack a newer setting.
    settings = {
        field.name: saved[field.name]
        for field in _SETTINGS
        if saved.get(field.name, field.default) != field.default
    }
    n = min(saved["n"], holders)
    quorums = {letter: _fit_quorum(saved, letter, n) for letter in "rw"}
    if "pr" in settings:
        settings["pr"] = min(settings["pr"], quorums["r"])
    return settings | {"n": n, **quorums}


def fit_limits(saved: dict[str, Any], limits: Limits) -> dict[str, Any]:
    """Leave out, with a warning, the limits of a saved table that exceed the cluster's."""
    above = [name for name in _LIMITS if (saved.get(name) or 0) > getattr(limits, name)]
    for name in above:
        had = f"this table had {name}={saved[name]} when it was backed up"
        warn(saved["name"], f"{had}, but this cluster allows {getattr(limits, name)}")
    return saved | dict.fromkeys(above)


def without_limits(saved: dict[str, Any]) -> dict[str, Any]:
    """Return a saved table as a view shows it during its restore."""
    return saved | dict.fromkeys(_LIMITS)


def warn_if_different(saved: dict[str, Any], table: TableConfig, holders: int) -> None:
    """Warn if a restored table lacks its saved settings, and give the command that sets them."""
    if is_auxiliary(table.name):
        return
    wanted = fit_settings(saved, saved["n"])
    if table.effective_pr is not None and saved["sloppy"]:
        wanted.setdefault("pr", wanted["r"])  # A table without a PR needs R owners.
    present = get_effective_settings(table)
    differing = {
        field.name: value
        for field in _SETTINGS
        if field.name in present
        and (value := wanted.get(field.name, field.default)) != present[field.name]
        and not (table.is_strong and field.name in ("r", "w", "sloppy"))
    }
    if not differing:
        return
    actual = _format_settings({name: getattr(table, name) for name in differing})
    if "n" in differing and not table.is_strong:  # otherwise R and W would follow N
        differing |= {letter: wanted[letter] for letter in "rw"}
    expected = _format_settings(differing)
    first = "add nodes, then " if saved["n"] > holders else ""
    warn(
        table.name,
        f"this table has {actual}, but had {expected} when it was backed up; "
        f"{first}run `dynamo table alter {table.name} {expected}` to match the backup",
    )


def warn_if_misplaced(saved: dict[str, Any], table: TableConfig, regions: RegionMap) -> None:
    """Like `warn_if_different`, where the backup or the cluster may have regions."""
    wanted, holders = regions.rename(saved), regions.region_holders
    if not (wanted or table.regions):
        warn_if_different(saved, table, regions.holders)
        return
    placement = {"regions": format_regions(tuple(wanted.items()))}
    if not table.is_strong and is_global(saved) != table.is_global:
        placement["quorum"] = saved.get("quorum", "local")
    is_placed = tuple(wanted.items()) == table.regions and "quorum" not in placement
    if wanted and not is_placed and not is_auxiliary(table.name):
        small = [name for name, count in wanted.items() if holders.get(name, 0) < count]
        first = f"add nodes in {', '.join(small)}, then " if small else ""
        first = first if holders else "run `dynamo region init`, add the other regions, then "
        found = f"regions={format_regions(table.regions)}" if table.regions else "no regions"
        warn(
            table.name,
            f"this table has {found}, unlike its backup; {first}run `dynamo table alter "
            f"{table.name} {' '.join(map('='.join, placement.items()))}` to match it",
        )
    # The regions decide N, and in a global table the quorums too.
    derived: tuple[str, ...]
    if table.is_global or is_global(saved):
        is_resized = bool(wanted) or len(table.regions) > 1
        derived = ("n", "r", "w", "sloppy") if is_resized else ()
    else:
        derived = ("n", "r", "w") if wanted and table.n != saved["n"] else ()
    room = min((holders[name] for name, _ in table.regions), default=regions.holders)
    expected = saved | {name: getattr(table, name) for name in derived}
    warn_if_different(expected, table, expected["n"] if derived else room)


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
