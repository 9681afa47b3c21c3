"""The targets and results of commands."""

from datetime import datetime
from typing import Any, NamedTuple

from dynamo_client.cli.output import DONE, NOT_FOUND, format_context
from dynamo_client.item import Item
from dynamo_client.strong import StrongItem

PARTIAL_READ = "partial read: too few owners answered, so it may have missed acknowledged writes"


class CommandResult(NamedTuple):
    """A command's exit status, JSON output and text output."""

    status: int
    json: dict[str, Any]
    lines: list[str]
    notes: tuple[str, ...] = ()
    """Lines for stderr, in text mode."""


class Target(NamedTuple):
    """The item that a command operates on."""

    table: str
    key: str
    sort_key: str
    strict: bool = False

    def as_json(self) -> dict[str, Any]:
        return {"table": self.table, "key": self.key, "sort_key": self.sort_key}


def not_found(target: Target, report: dict[str, Any]) -> CommandResult:
    return CommandResult(NOT_FOUND, report, [], (f"{target.key!r} is not in {target.table}",))


def describe_expiry(item: Item | StrongItem) -> dict[str, str]:
    """Return the JSON field of an item that expires."""
    return format_expiry(item.expires_at if item else None)


def format_expiry(time: datetime | None) -> dict[str, str]:
    return {} if time is None else {"expires_at": time.isoformat(timespec="milliseconds")}


def note_expiry(report: dict[str, Any]) -> tuple[str, ...]:
    """Return the note for a report that has the field of `describe_expiry`."""
    return (f"expires at {report['expires_at']}",) if "expires_at" in report else ()


def build_page(
    header: dict[str, Any], items: list[dict[str, Any]], lines: list[str], cursor: bytes | None
) -> CommandResult:
    """Return the result of a query or a scan."""
    text = None if cursor is None else format_context(cursor)
    notes = () if text is None else (f"continue with: --after {text}",)
    return CommandResult(DONE, {**header, "items": items, "cursor": text}, lines, notes)


def touch_result(target: Target, found: bool) -> CommandResult:
    report = {**target.as_json(), "found": found}
    return CommandResult(DONE, report, ["touched"]) if found else not_found(target, report)


def note_partial(result: CommandResult, *, is_partial: bool) -> CommandResult:
    """Say in a result that it rests on a read of fewer than R owners."""
    if not is_partial:
        return result
    return result._replace(
        json={**result.json, "partial": True}, notes=(*result.notes, PARTIAL_READ)
    )
