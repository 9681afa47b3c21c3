"""`dynamo compact`: make every node return its unused disk space, and wait for the result."""

import asyncio
from typing import Annotated, Any

import typer

from dynamo.errors import Unavailable
from dynamo.messages.kv import COMPACT_REQUEST, STATUS_REQUEST, STATUS_RESPONSE
from dynamo.model.types import NodeId
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.database import Database

POLL_S = 0.2
REPLY_TIMEOUT_MS = 10_000


@app.command("compact")
def compact_command(
    context: typer.Context,
    wait_ms: Annotated[
        float, typer.Option("--wait-ms", min=0, help="How long to wait for all nodes to finish.")
    ] = 600_000,
) -> None:
    """Return unused disk space to the file system.

    Also converts existing data to the current compression and encryption key.
    Nodes keep serving. Exits with 1 if a node is unreachable, too old or not finished in time.
    """
    run(context, lambda db: compact(db, wait_ms))


async def compact(db: Database, wait_ms: float) -> CommandResult:
    """Compact all nodes in parallel. Succeeds only if every node finishes within `wait_ms`."""
    deadline_s = asyncio.get_running_loop().time() + wait_ms / 1000
    names = db.view().rings.members
    results = await asyncio.gather(*(_compact_node(db, name, deadline_s) for name in names))
    nodes = dict(zip(names, results, strict=True))
    rows = [("node", "result", "before", "after")]
    for name, node in nodes.items():
        before, after = node.get("bytes_before"), node.get("bytes_after")
        rows.append((name, node["result"], _format_size(before), _format_size(after)))
    lines = format_columns(rows)
    lines += [
        f"{name} is encrypted with key {', '.join(map(str, usage['keys_in_use']))}"
        + (" and still holds plaintext" if usage["plaintext"] else "")
        for name, node in nodes.items()
        if (usage := node.get("encryption"))
    ]
    notes = tuple(f"{name}: {node['reason']}" for name, node in nodes.items() if "reason" in node)
    report = {"compacted": not notes, "nodes": nodes}
    return CommandResult(NOT_APPLIED if notes else DONE, report, lines, notes)


async def _compact_node(db: Database, name: NodeId, deadline_s: float) -> dict[str, Any]:
    async def request(kind: int) -> Any:
        return (await db.ask(name, kind, STATUS_RESPONSE, timeout_ms=REPLY_TIMEOUT_MS)).status

    loop = asyncio.get_running_loop()
    try:
        before = status = await request(STATUS_REQUEST)
        while _is_dropping(db, status) and loop.time() < deadline_s:
            await asyncio.sleep(POLL_S)
            status = await request(STATUS_REQUEST)
        status = await request(COMPACT_REQUEST)
        while status["disk"].get("compacting") and loop.time() < deadline_s:
            await asyncio.sleep(POLL_S)
            status = await request(STATUS_REQUEST)
    except Unavailable as error:
        return {"result": "unreachable", "reason": error.failure.message}
    return {
        **_outcome(before, status),
        "bytes_before": before["disk"].get("allocated_bytes", 0),
        "bytes_after": status["disk"].get("allocated_bytes", 0),
        **({"encryption": usage} if (usage := status["disk"].get("encryption")) else {}),
    }


def _is_dropping(db: Database, status: dict[str, Any]) -> bool:
    """Return whether the node may still have to delete the items of a dropped table."""
    return bool(status["places_of_dropped_tables"] or status["ring_epoch"] < db.ring().epoch)


def _outcome(before: dict[str, Any], after: dict[str, Any]) -> dict[str, str]:
    if after["epoch"] != before["epoch"]:
        return {"result": "failed", "reason": "the node restarted; run the command again"}
    if after["disk"].get("compacting"):
        return {"result": "running", "reason": "not finished yet; it continues in the background"}
    if warning := after["disk"].get("warning"):
        return {"result": "failed", "reason": warning}
    return {"result": "compacted"}


def _format_size(size: int | None) -> str:
    return "" if size is None else f"{size / 1e6:,.1f} MB"
