"""Split a table's move into the alterations that the nodes accept one at a time, and follow it."""

import asyncio
import time
from collections.abc import Callable, Mapping
from typing import Any

from dynamo.config import (
    ConfigError,
    TableConfig,
    check_table_regions,
    format_regions,
    parse_regions,
)
from dynamo.errors import InvalidRequest
from dynamo.model.schema import FIXED, derive_quorums
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.model.transactional_regions import is_moving, list_dependencies
from dynamo.model.types import TableId
from dynamo_client.cli.runner import choose_change_timeout_ms
from dynamo_client.database import Database

POLL_S = 0.25
REPORT_INTERVAL_S = 5.0
REASONS_SHOWN = 3

Settings = dict[str, Any]


def plan_steps(
    name: str, current: Settings, changes: Settings, holders: Mapping[str, int]
) -> list[Settings]:
    """Return the alterations that lead to `changes`; each must settle before the next.

    A local table keeps a region in every step, and a quorum changes within one region. Raises
    InvalidRequest if the last step would be refused, so that a mistake moves nothing.
    """
    if not changes.get("regions") or "regions" not in current:
        return [changes]
    target = _build_target(name, current, changes, holders)
    if changes.get("n", target.n) != target.n:
        raise InvalidRequest(f"n={changes['n']!r} contradicts `regions`; omit n")
    if any(changes[key] != current.get(key) for key in FIXED if key in changes):
        raise InvalidRequest(f"{', '.join(FIXED)} cannot be changed; omit them")
    if target.is_strong:
        return [changes]
    old: dict[str, int] = current.get("moving_from") or current["regions"]
    new, steps = dict(target.regions), list[Settings]()
    if current["quorum"] != target.quorum:
        if len({*old, *new}) == 1 or min(len(old), len(new)) > 1:
            return [changes]
        if len(old) > 1 and current["quorum"] == "global":
            return [{"regions": new}, changes]
        if len(old) > 1:
            return [*plan_steps(name, current, _keep_local(target, changes), holders), changes]
        steps.append({"quorum": target.quorum})
    if not target.is_global and new.keys().isdisjoint(old):
        n = min(current["n"], target.n)
        quorums = {letter: min(current[letter], n) for letter in "rw"}
        steps.append({"regions": dict.fromkeys((*old, *new), n), **quorums})
        changes = {"r": target.r, "w": target.w, **changes}
    return [*steps, changes]


async def alter_in_steps(
    db: Database, name: str, changes: Settings, report: Callable[[str], None]
) -> None:
    """Alter a plain table. Repeating an interrupted call resumes it."""
    current = (await db.tables()).get(name, {}) if changes.get("regions") else {}
    ring = db.target() or db.ring()  # for a region that is being added, the nodes give the reason
    *steps, last = plan_steps(name, current, changes, ring.count_holders())
    for number, step in enumerate(steps, 1):
        what = describe_regions(step) if "regions" in step else f"quorum {step['quorum']}"
        report(f"step {number} of {len(steps) + 1}: {what}; if interrupted, repeat the command")
        if step.get("regions") != current["regions"]:
            await db.alter_table(name, timeout_ms=choose_change_timeout_ms(db), **step)
        await wait_until_settled(db, name, report)
        current = (await db.tables()).get(name, {})
        require_arrival(name, current, step)
    await db.alter_table(name, timeout_ms=choose_change_timeout_ms(db), **last)


async def wait_until_settled(db: Database, name: str, report: Callable[[str], None]) -> None:
    """Wait for a table's alteration, and report now and then what a move waits for."""
    reported_s = time.monotonic()
    while _is_settling(db, name, tables := await db.tables()):
        if "regions" in tables.get(name, {}) and time.monotonic() - reported_s >= REPORT_INTERVAL_S:
            reported_s = time.monotonic()
            report(f"{name}: {describe_regions(tables[name])}; {await _describe_progress(db)}")
        await asyncio.sleep(POLL_S)


def describe_regions(settings: Settings) -> str:
    """Return a table's regions, such as `eu:3` or `eu:3 -> eu:3,us:3`."""
    sides = [settings[key] for key in ("moving_from", "regions") if key in settings]
    return " -> ".join(format_regions(side.items()) for side in sides) or "-"


def format_settings(settings: Settings) -> dict[str, str]:
    """Return a table's settings as text."""
    shown = {key: str(value) for key, value in settings.items() if key != "moving_from"}
    if settings.get("conflict_rule") == "strong":
        shown["sloppy"] = "False"  # A strong table stores this setting, but ignores it.
    if "regions" in settings:
        shown["regions"] = describe_regions(settings)
    return shown


def require_arrival(name: str, settled: Settings, changes: Settings) -> None:
    """Raise InvalidRequest if a table has settled in other regions than it was sent to."""
    wanted = changes.get("regions")
    if wanted and settled.get("regions") != dict(parse_regions("regions", wanted)):
        raise InvalidRequest(
            f"the move of {name} was cancelled, and it is in {describe_regions(settled)}; repeat "
            "the command to try again"
        )


async def fetch_newest_status(db: Database) -> dict[str, Any]:
    """Return the status of the member with the newest epoch."""
    nodes: dict[str, dict[str, Any]] = (await db.status())["nodes"]
    return max(nodes.values(), key=lambda node: node.get("ring_epoch", 0))


async def _describe_progress(db: Database) -> str:
    status = await fetch_newest_status(db)
    change, reasons = status.get("change"), status.get("tables_wait_for", [])
    parts = [f"{change['ready']} of {change['partitions']} partitions are ready"] if change else []
    more = [f"and {len(reasons) - REASONS_SHOWN} more"] if len(reasons) > REASONS_SHOWN else []
    return "; ".join([*parts, *reasons[:REASONS_SHOWN], *more]) or "finishing"


def _is_settling(db: Database, name: str, tables: dict[str, Settings]) -> bool:
    """For a transactional table, also check the tables that it depends on."""
    related, suffix = [name], name.removeprefix(ITEMS_PREFIX)
    if name.startswith(ITEMS_PREFIX) and name in tables:
        if "regions" in tables[name]:
            return is_moving(list(db.view().tables.values()), suffix)
        related += list_dependencies(suffix)
    return any(tables[each]["settling"] for each in related if each in tables)


def _keep_local(target: TableConfig, changes: Settings) -> Settings:
    """Return the move of a local table to the one region in which it will become global."""
    return {"regions": changes["regions"], "r": target.r, "w": target.w}


def _build_target(
    name: str, current: Settings, changes: Settings, holders: Mapping[str, int]
) -> TableConfig:
    settings = {**current, **changes, "name": name, "id": TableId(1)}
    for derived in "settling", "moving_from":
        settings.pop(derived, None)
    try:
        regions = parse_regions(f"tables.{name}.regions", changes["regions"])
        check_table_regions(name, regions, holders)
        settings |= derive_quorums(current, {**changes, "regions": regions})
        return TableConfig(**settings)
    except ConfigError as error:
        raise InvalidRequest(str(error)) from error
    except TypeError:
        unknown = ", ".join(sorted(changes.keys() - current.keys()))
        raise InvalidRequest(f"unknown table option {unknown}") from None
