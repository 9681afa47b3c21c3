"""What a command is about, and what it answers."""

from typing import Any, NamedTuple

from dynamo_client.cli.output import DONE, NOT_FOUND


class CommandResult(NamedTuple):
    """A command's result: its exit status, its JSON object, its lines for people."""

    status: int
    json: dict[str, Any]
    lines: list[str]
    notes: tuple[str, ...] = ()
    """Lines beside the result, on stderr."""


class Target(NamedTuple):
    """The item a command is about."""

    table: str
    key: str
    sort_key: str
    strict: bool = False

    def as_json(self) -> dict[str, Any]:
        """Its part of the JSON object."""
        return {"table": self.table, "key": self.key, "sort_key": self.sort_key}


def touched(target: Target, found: bool) -> CommandResult:
    """Whether something was there, which lives on."""
    told = {**target.as_json(), "found": found}
    if found:
        return CommandResult(DONE, told, ["touched"])
    return CommandResult(NOT_FOUND, told, [], (f"{target.key!r} is not in {target.table}",))
