"""`dynamo repair`: start anti-entropy on all nodes and wait for it."""

import asyncio
from collections.abc import Callable, Container, Iterable
from typing import Annotated, Any

import typer

from dynamo.model.system_tables import map_visible_names
from dynamo.util.quantities import format_count, format_elapsed
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import progress_reporter, run
from dynamo_client.database import Database

POLL_S = 0.2
UNREACHABLE_GRACE_S = 5.0
"""How long to wait for an unreachable node. Raising it delays the result when a node is dead;
lowering it may leave out a node that is restarting."""


@app.command("repair")
def repair_command(
    context: typer.Context,
    wait_ms: Annotated[
        float, typer.Option("--wait-ms", min=0, help="How long to wait until all owners agree.")
    ] = 60_000,
) -> None:
    """Run anti-entropy now and wait until all replicas agree.

    Nodes also repair continuously in the background. The command compares hashes, and lists what
    that comparison does not cover. An example is a damaged record, which only the nodes' periodic
    read of all data (the sweep) finds. Exits with 1 if a node is unreachable or the wait times out.
    """
    run(context, lambda db: repair(db, wait_ms, progress_reporter(context)))


async def repair(db: Database, wait_ms: float, report: Callable[[str], None]) -> CommandResult:
    """Wait until the Merkle trees of all reachable co-owners are equal."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + wait_ms / 1000
    await db.repair()
    reported, silent_since = (0, 0), dict[str, float]()
    while True:
        nodes = (await db.status())["nodes"]
        silent = {name: node for name, node in nodes.items() if node["state"] == "unreachable"}
        for name, node in silent.items():
            if name not in silent_since:
                report(f"{name} is unreachable ({node['reason']}); continuing without it")
        if silent_since.keys() - silent.keys():
            await db.repair()  # a node came back and missed the first request
        silent_since = {name: silent_since.get(name, loop.time()) for name in silent}
        equal, trees = _count_trees(nodes, silent)
        if (equal, trees) != reported:
            report(f"compared and equal: {equal:,} of {trees:,} Merkle trees")
            reported = equal, trees
        agreed = equal == trees and all("in_sync" in nodes[name] for name in nodes.keys() - silent)
        if agreed and not silent:
            return CommandResult(
                DONE, _as_json(nodes, True), _format_table(nodes), _list_omissions(nodes)
            )
        is_quorum = agreed and loop.time() >= max(silent_since.values()) + UNREACHABLE_GRACE_S
        if is_quorum or loop.time() >= deadline_s:
            return CommandResult(
                NOT_APPLIED,
                _as_json(nodes, False),
                _format_table(nodes),
                (*_explain_failure(silent, agreed), *_list_omissions(nodes)),
            )
        await asyncio.sleep(POLL_S)


def _count_trees(nodes: dict[str, Any], silent: Container[str]) -> tuple[int, int]:
    """Return the (equal, total) number of trees shared with reachable co-owners."""
    peers = [
        counts
        for node in nodes.values()
        for peer, counts in node.get("in_sync", {}).items()
        if peer not in silent
    ]
    return sum(peer["in_sync"] for peer in peers), sum(peer["trees"] for peer in peers)


def _list_omissions(statuses: dict[str, Any]) -> tuple[str, ...]:
    """Describe what equal trees say nothing about, on the nodes that respond."""
    nodes = {name: node for name, node in statuses.items() if node["state"] != "unreachable"}
    groups = [group for node in nodes.values() for group in node.get("copies", ())]
    notes = []
    single = {
        name
        for each in groups
        if each["compared_age_ms"] is None and not (each["unconfirmed"] or each["not_compared"])
        for name in each["tables"]
    }
    visible = map_visible_names({name for each in groups for name in each["tables"]})
    if names := sorted(name for name, stored in visible.items() if stored in single):
        notes.append(f"not compared, only one replica: {', '.join(names)}")
    if hints := sum(sum(node.get("hints", {}).values()) for node in nodes.values()):
        notes.append(f"not compared: {format_count(hints, 'undelivered hint')}")
    ages_ms = [each["swept_age_ms"] for each in groups]
    records = "every record" if len(nodes) == len(statuses) else "the reachable nodes' records"
    if None in ages_ms or not ages_ms:
        swept = f"is not known to have read {records} yet"
    else:
        swept = f"has read {records} in the last {format_elapsed(max(ages_ms) / 1000 + 1)}"
    return (*notes, f"not checked: damage on disk; the background sweep {swept}")


def _explain_failure(silent: Iterable[str], agreed: bool) -> tuple[str, ...]:
    notes = [] if agreed else ["not all owners agree yet; repair continues in the background"]
    if names := ", ".join(silent):
        notes.append(f"not compared, unreachable: {names}")
    return tuple(notes)


def _as_json(nodes: dict[str, Any], agreed: bool) -> dict[str, Any]:
    fields = ("state", "reason", "in_sync", "trees_growing")
    return {
        "in_sync": agreed,
        "left_out": [*_list_omissions(nodes)],
        "nodes": {
            name: {field: node[field] for field in fields if field in node}
            for name, node in nodes.items()
        },
    }


def _format_table(nodes: dict[str, Any]) -> list[str]:
    rows = [("node", "state", "co-owner", "equal")]
    for name, node in nodes.items():
        state = node["state"] + (f" ({node['reason']})" if "reason" in node else "")
        for peer, counts in node.get("in_sync", {}).items() or [("", None)]:
            equal = f"{counts['in_sync']} of {counts['trees']}" if counts else ""
            rows.append((name, state, peer, equal))
    return format_columns(rows)
