"""`dynamo doctor`: diagnose the cluster."""

import asyncio
import sys
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dynamo.errors import DynamoError
from dynamo.model.system_tables import CATALOG
from dynamo.util.quantities import format_count
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.database import Database

if TYPE_CHECKING:
    from dynamo.operations.health.findings import ClusterReport
    from dynamo.operations.health.losses import Loss

WARNINGS_ONLY = 5
EXIT_STATUSES = {"ok": DONE, "critical": NOT_APPLIED, "warning": WARNINGS_ONLY}


@app.command()
def doctor(
    context: typer.Context,
    shows_all: Annotated[
        bool, typer.Option("--all", help="Name every table and node that a loss would affect.")
    ] = False,
) -> None:
    """Check nodes, regions, quorums, redundancy, clocks, disks, versions, certificates and more.

    Prints what the loss of each node, host, zone and region would do, and a remedy for each
    finding. Exits with 0 if the cluster is healthy, 5 if there are only warnings, and 1 if a
    finding is critical or no node responds.
    """
    run(context, partial(_examine, shows_all=shows_all))


async def _fetch_direct_roles(db: Database) -> list[str]:
    """Only an administrator may list the roles."""
    if CATALOG in db.view().by_name:
        with suppress(DynamoError):
            return [each.role for each in await db.transactions.convert_grants(dry_run=True)]
    return []


def _format_losses(cluster: "ClusterReport", losses: "list[Loss]", shows_all: bool) -> list[str]:
    from dynamo.operations.health.loss_summary import NAMES_SHOWN, format_names, summarize_losses

    limit, down = sys.maxsize if shows_all else NAMES_SHOWN, cluster.list_impaired()
    lines = [f"With {format_names(down, limit)} already down or rebuilding:"] if down else []
    for scenario in summarize_losses(losses):
        effects = [
            f"  {each.effect} {each.describe_extent(cluster.rings.ring.partitions)}: "
            + format_names(each.tables, limit)
            for each in scenario.effects
        ]
        if scenario.blocks_changes:
            effects.append("  no table or member changes")
        heading = f"Loss of {scenario.describe_domains(limit)}:"
        lines += [heading, *effects] if effects else [f"{heading} no effect"]
    return lines


def _loss_as_json(loss: "Loss") -> dict[str, Any]:
    impacts = [
        {"tables": [*tables], **impact._asdict(), "through": [*through]}
        for tables, impact, through in loss.impacts
    ]
    kind, name, nodes = loss.domain
    domain = {"kind": kind, "name": name, "nodes": [*nodes]}
    return {**domain, "impacts": impacts, "blocks_changes": loss.blocks_changes}


async def _examine(db: Database, shows_all: bool) -> CommandResult:
    # Imported late: other commands should not pay for the checks.
    from dynamo.operations.health.diagnosis import diagnose
    from dynamo.operations.health.losses import predict_losses
    from dynamo_client.cli.cluster_report import fetch_cluster

    cluster, roles = await asyncio.gather(fetch_cluster(db), _fetch_direct_roles(db))
    cluster = cluster._replace(direct_roles=roles)
    diagnosis, losses = diagnose(cluster), predict_losses(cluster)
    checks = {name: diagnosis.verdict(name) for name in diagnosis.checks}
    unchecked = [name for name, node in cluster.nodes.items() if node.host is None]
    report = {
        "verdict": diagnosis.verdict(),
        "checks": checks,
        "findings": [{"check": name, **found._asdict()} for name, found in diagnosis.findings],
        "not_fully_checked": unchecked,
        "partitions": cluster.rings.ring.partitions,
        "losses": [*map(_loss_as_json, losses)],
    }
    lines = format_columns(list(checks.items()))
    lines += ["", *_format_losses(cluster, losses, shows_all)]
    for _, found in diagnosis.findings:
        lines += ["", f"{found.severity}: {found.problem}.", f"  {found.remedy}"]
    if unchecked:
        lines += ["", f"Not fully checked (unreachable or too old): {', '.join(unchecked)}."]
    elif diagnosis.verdict() == "ok":
        lines += ["", f"No problems found on {format_count(len(cluster.nodes), 'node')}."]
    return CommandResult(EXIT_STATUSES[diagnosis.verdict()], report, lines)
