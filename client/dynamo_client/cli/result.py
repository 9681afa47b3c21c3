"""The targets and results of commands."""

from typing import Any, NamedTuple

from dynamo_client.cli.output import DONE, NOT_FOUND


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


def touch_result(target: Target, found: bool) -> CommandResult:
    report = {**target.as_json(), "found": found}
    return CommandResult(DONE, report, ["touched"]) if found else not_found(target, report)
