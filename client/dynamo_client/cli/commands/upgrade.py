"""`dynamo upgrade status|finalize`: inspect and complete a rolling upgrade."""

from typing import Any

import typer

from dynamo.messages.membership import FINALIZE_UPGRADE
from dynamo.model.workers import group_by_node
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import choose_change_timeout_ms, run
from dynamo_client.database import Database

upgrade = typer.Typer(help="Inspect and complete a rolling upgrade.", no_args_is_help=True)
app.add_typer(upgrade, name="upgrade")


@upgrade.command()
def status(context: typer.Context) -> None:
    """Show each node's active and supported protocol versions."""
    run(context, _report_status)


@upgrade.command()
def finalize(context: typer.Context) -> None:
    """Enable the new release's formats. After this, nodes cannot be rolled back."""
    run(context, _finalize)


async def _fetch_versions(db: Database) -> dict[str, Any]:
    """Return each node's versions, or None if it is unreachable."""
    statuses = (await db.status())["nodes"]
    return {
        node: _merge_versions([statuses[name] for name in workers])
        for node, workers in group_by_node(statuses).items()
    }


def _merge_versions(workers: list[dict[str, Any]]) -> dict[str, int] | None:
    """A node is as old as its oldest worker, and `finalize` must reach every one."""
    if any(worker["state"] == "unreachable" for worker in workers):
        return None
    versions = [worker["protocol"] for worker in workers]
    return {name: min(each[name] for each in versions) for name in ("active", "supported")}


async def _report_status(db: Database) -> CommandResult:
    nodes = await _fetch_versions(db)
    rows: list[tuple[str, ...]] = [("node", "active", "supported")]
    for name, node in nodes.items():
        cells = (node["active"], node["supported"]) if node else ("unreachable", "")
        rows.append((name, *map(str, cells)))
    reachable = [node for node in nodes.values() if node]
    active = max((node["active"] for node in reachable), default=0)
    newest = max((node["supported"] for node in reachable), default=0)
    pending = [name for name, node in nodes.items() if not node or node["supported"] < newest]
    finalized = bool(reachable) and active == newest
    if finalized:
        advice = f"Protocol {active} is active; there is nothing to finalize."
    elif pending:
        advice = f"Upgrade or start {', '.join(pending)}, then run `dynamo upgrade finalize`."
    else:
        advice = "All nodes are upgraded; run `dynamo upgrade finalize`."
    return CommandResult(
        DONE, {"finalized": finalized, "nodes": nodes}, [*format_columns(rows), advice]
    )


async def _finalize(db: Database) -> CommandResult:
    nodes = await _fetch_versions(db)
    # An older node would finalize its own protocol and report success.
    supported = {name: node["supported"] for name, node in nodes.items() if node}
    newest = max(supported.values(), default=0)
    if old := [name for name, version in supported.items() if version < newest]:
        reason = f"cannot finalize protocol {newest}: upgrade {', '.join(old)} first"
    else:
        result = await db.change_members(FINALIZE_UPGRADE, timeout_ms=choose_change_timeout_ms(db))
        if result.verdict == "won":
            return CommandResult(DONE, {"finalized": True}, [result.text])
        reason = result.text
    return CommandResult(NOT_APPLIED, {"finalized": False, "reason": reason}, [], (reason,))
