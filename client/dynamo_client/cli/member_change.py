"""A change of members as the command line follows it: ordered, watched, taken back."""

import asyncio
import time
from collections.abc import Sequence
from typing import Any

from dynamo.errors import Code, Failure
from dynamo_client.cli.output import DONE, NOT_APPLIED, tell
from dynamo_client.cli.result import CommandResult
from dynamo_client.database import Database

LOOK_S = 0.25
"""Between two looks at how far the data has moved."""
SAY_S = 5.0
"""Between two lines that say it where no bar can be drawn."""
MOVING = {"join", "leave", "replace", "weight"}
"""After these data moves."""


async def commit(
    db: Database, action: str, fields: Sequence[object], epoch: int | None, wait: bool
) -> CommandResult:
    """Have it decided; with `wait`, see it through."""
    answer = await db.change_members(action, *fields, epoch=epoch)
    told = {"verdict": answer.verdict, "epoch": answer.epoch, "text": answer.text}
    if answer.verdict != "won":
        return CommandResult(NOT_APPLIED, told, [], (f"{answer.verdict}: {answer.text}",))
    if wait:
        await _moved(db)
        told["epoch"] = db.ring().epoch
        return CommandResult(DONE, told, [answer.text])
    notes = _away(await _nodes(db))
    if action in MOVING:
        notes.append("data moves now: `dynamo transfers --wait` returns when it has")
    return CommandResult(DONE, told, [answer.text], tuple(notes))


async def force(db: Database, lost: Sequence[str], yes: bool) -> CommandResult:
    """Say what it may lose, or do it; nobody is lost who is there and serves."""
    nodes, lost = await _nodes(db), [*dict.fromkeys(lost)]
    found = _change(nodes)
    here = [node for node in lost if nodes.get(node, {}).get("state") in ("serving", "full")]
    if here:
        refused = f"not lost, but here and serving: {', '.join(here)}"
        return CommandResult(NOT_APPLIED, {"change": found, "not_lost": here}, [], (refused,))
    if found is None and not lost:
        nothing = "no change is under way; name the members whose votes are lost"
        return CommandResult(NOT_APPLIED, {"change": None}, [], (nothing,))
    if yes:
        return await commit(db, "force", lost, None, False)
    if unknown := [node for node in lost if node not in nodes]:
        refused = (
            f"no member is called {', '.join(map(repr, unknown))}; there are {', '.join(nodes)}"
        )
        return CommandResult(NOT_APPLIED, {"change": found, "unknown": unknown}, [], (refused,))
    waiting = {} if found is None else found["waiting"]
    losses = [f"{count} partitions: {why}" for why, count in waiting.items()]
    losses += [f"{node} loses its vote; what only its disk held is given up" for node in lost]
    lines = ["until all members hold the forced epoch, two may act on different rings", *losses]
    return CommandResult(
        NOT_APPLIED, {"change": found, "losses": losses}, lines, ("add --yes to do it",)
    )


async def transfers(db: Database, wait: bool) -> CommandResult:
    """How far it is."""
    if wait:
        await _moved(db)
    nodes = await _nodes(db)
    found = _change(nodes)
    copying = {name: node["transfers"] for name, node in nodes.items() if "transfers" in node}
    told = {"change": found, "nodes": copying}
    if found is None:
        return CommandResult(DONE, told, ["no change is under way"])
    lines = [
        *_lines(found),
        *_away(nodes),
        *(
            f"  {name} has copied {node['copied']} of {node['of']}"
            for name, node in copying.items()
            if node["of"]
        ),
    ]
    return CommandResult(DONE, told, lines)


async def _moved(db: Database) -> None:
    """Return when no change is under way; meanwhile a bar for people, or now and then a line."""
    # Here, because no other command needs them: they take a fifth of the time of a get.
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn

    from dynamo.terminal.console import SafeConsole

    console, said_s, told = SafeConsole(stderr=True), float("-inf"), list[str]()
    columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn())
    drawn = console.is_terminal
    with Progress(*columns, console=console, transient=True, disable=not drawn) as progress:
        bar = progress.add_task("moving partitions")
        while (found := _change(nodes := await _nodes(db))) is not None:
            away = _away(nodes)
            progress.update(
                bar,
                description=str(found["what"]).partition(" (")[0],
                total=found["partitions"],
                completed=found["ready"],
            )
            if drawn and away != told:
                told = away
                for line in away:
                    console.print(line, highlight=False)
            if not drawn and time.monotonic() - said_s >= SAY_S:
                said_s = time.monotonic()
                tell((), [*_lines(found), *away])
            await asyncio.sleep(LOOK_S)


def _lines(found: dict[str, Any]) -> list[str]:
    """How far a change is, and what waits for what."""
    return [
        f"epoch {found['epoch']}, {found['what']}: "
        f"{found['ready']} of {found['partitions']} partitions are ready",
        *(f"  {count} wait: {why}" for why, count in found["waiting"].items()),
    ]


def _away(nodes: dict[str, dict[str, Any]]) -> list[str]:
    """The members that a change may wait for in vain."""
    return [
        f"  {name} at {node['address']} cannot be reached: {node['reason']}"
        for name, node in nodes.items()
        if node["state"] == "unreachable"
    ]


def _change(nodes: dict[str, dict[str, Any]]) -> dict[str, Any] | None:
    """The change under way as the member says that knows the newest epoch."""
    newest = max(nodes.values(), key=lambda node: node.get("ring_epoch", 0))
    if "ring_epoch" not in newest:
        raise Failure(Code.NOT_SERVING, "no node tells how it is").error()
    change: dict[str, Any] | None = newest.get("change")
    return change


async def _nodes(db: Database) -> dict[str, dict[str, Any]]:
    nodes: dict[str, dict[str, Any]] = (await db.status())["nodes"]
    return nodes
