"""`dynamo doctor`: diagnose the cluster."""

import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dynamo.errors import DynamoError, InvalidRequest, UnknownTable
from dynamo.model.system_tables import CATALOG
from dynamo.util.quantities import format_count
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, NOT_APPLIED, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import progress_reporter, run
from dynamo_client.database import Database
from dynamo_client.transfer.progress import CONCURRENT_ROWS, run_concurrently

if TYPE_CHECKING:
    from dynamo.toolkit.health.copies import TableCopies
    from dynamo.toolkit.health.diagnosis import Diagnosis
    from dynamo.toolkit.health.findings import ClusterReport
    from dynamo.toolkit.health.losses import Loss

WARNINGS_ONLY = 5
EXIT_STATUSES = {"ok": DONE, "critical": NOT_APPLIED, "warning": WARNINGS_ONLY}
STOP_STATUSES = {"safe": DONE, "unsafe": NOT_APPLIED, "caution": WARNINGS_ONLY}
POLL_S = 0.5
SETTLE_S = 4.0
"""How long to wait for unconfirmed copies, which every start and ring change causes briefly.
Raising it delays the report of a node that is catching up; lowering it warns of new clusters."""
TIMEOUT_MS = 5000
"""Unless --timeout-ms is given. With the usual default, a busy node would be reported as down."""


@app.command()
def doctor(
    context: typer.Context,
    shows_all: Annotated[
        bool, typer.Option("--all", help="Name every table, and every node of a loss.")
    ] = False,
    can_stop: Annotated[
        str | None,
        typer.Option(metavar="NODE", help="Only check whether it is safe to stop this node now."),
    ] = None,
    wait_s: Annotated[
        int | None,
        typer.Option(metavar="SECONDS", min=0, help="With --can-stop: wait until it is safe."),
    ] = None,
) -> None:
    """Check nodes, regions, quorums, copies, redundancy, clocks, disks, certificates and more.

    Prints when each table was last compared and swept, what the loss of each node, host, zone and
    region would do, and a remedy for each finding. Exits with 0 if the cluster is healthy, 5 if
    there are only warnings, and 1 if a finding is critical or no node responds.

    With --can-stop, exits with 0 if that is safe and 1 if not. It exits with 5 if waiting cannot
    help: some table always needs the node.
    """
    source = context.find_root().get_parameter_source("timeout_ms")
    if source is not None and source.name == "DEFAULT":
        context.obj = replace(context.obj, timeout_ms=TIMEOUT_MS)
    if can_stop is None:
        if wait_s is not None:
            raise typer.BadParameter("needs --can-stop", param_hint="--wait-s")
        run(context, partial(_examine, shows_all=shows_all))
    elif shows_all:
        raise typer.BadParameter("cannot be combined with --can-stop", param_hint="--all")
    else:
        report = progress_reporter(context)
        run(context, partial(_check_stop, node=can_stop, wait_s=wait_s or 0, report=report))


async def _check_stop(
    db: Database, node: str, wait_s: int, report: Callable[[str], None]
) -> CommandResult:
    from dynamo.toolkit.health.stopping import assess_stop
    from dynamo_client.cli.cluster_report import fetch_cluster

    deadline_s, reported = time.monotonic() + wait_s, ""
    while True:
        cluster = await fetch_cluster(db)
        if node not in cluster.nodes:
            raise InvalidRequest(f"{node!r} is not a member; use one of {', '.join(cluster.nodes)}")
        assessment = assess_stop(cluster, node)
        if not assessment.blockers or time.monotonic() >= deadline_s:
            break
        if assessment.blockers[0] != reported:
            reported = assessment.blockers[0]
            report(f"Waiting. {reported}.")
        await asyncio.sleep(POLL_S)
    verdict, (blockers, caveats) = assessment.verdict, assessment
    heading = {
        "safe": f"It is safe to stop {node} now.",
        "caution": f"Waiting will not make it safer to stop {node}, but:",
        "unsafe": f"It is not safe to stop {node} now:",
    }[verdict]
    result = {"node": node, "verdict": verdict, "blockers": [*blockers], "caveats": [*caveats]}
    lines = [heading, *(f"  {reason}." for reason in (*blockers, *caveats))]
    return CommandResult(STOP_STATUSES[verdict], result, lines)


async def _fetch_direct_roles(db: Database) -> list[str] | None:
    """Only an administrator may list the roles."""
    if CATALOG not in db.view().by_name:
        return []
    with suppress(DynamoError):
        return [each.role for each in await db.transactions.convert_grants(dry_run=True)]
    return None


async def _fetch_recovery_tables(db: Database) -> dict[str, list[str]] | None:
    """Return the regions of the tables with point-in-time recovery that the user can see."""
    from dynamo.transactions.dynamodb.definition import is_definition, load_definition

    found: dict[str, list[str]] = {}

    async def read(name: str) -> None:
        with suppress(UnknownTable):
            metadata = (await db.transactions.describe_table(name)).spec.metadata
            if is_definition(metadata) and load_definition(metadata).recovery:
                found[name] = [*(await db.transactions.describe_regions(name)).regions]

    with suppress(DynamoError):
        names = await db.transactions.list_tables() if CATALOG in db.view().by_name else []
        for chunk in batched(names, CONCURRENT_ROWS, strict=False):
            await run_concurrently(map(read, chunk))
        return found
    return None


def _format_losses(cluster: "ClusterReport", losses: "list[Loss]", shows_all: bool) -> list[str]:
    from dynamo.toolkit.health.loss_summary import NAMES_SHOWN, format_losses, format_names

    limit, down = sys.maxsize if shows_all else NAMES_SHOWN, cluster.list_impaired()
    lines = [f"With {format_names(down, limit)} already down, rebuilding or sick:"] if down else []
    return lines + format_losses(losses, cluster.rings.ring.partitions, limit)


def _format_copies(copies: "list[TableCopies]", shows_all: bool) -> list[str]:
    from dynamo.toolkit.health.loss_summary import NAMES_SHOWN, format_names

    rows = [
        (
            each.describe_comparison(),
            each.describe_sweep(),
            each.describe_copies(),
            format_names(each.tables, sys.maxsize if shows_all else NAMES_SHOWN),
        )
        for each in copies
    ]
    return ["", *format_columns([("compared", "swept", "copies", "tables"), *rows])] if rows else []


def _copies_as_json(copies: "TableCopies") -> dict[str, Any]:
    return copies._asdict() | {"tables": [*copies.tables], "not_checked": [*copies.not_checked]}


async def _diagnose_settled(db: Database) -> "tuple[ClusterReport, Diagnosis]":
    # Imported late: other commands should not pay for the checks.
    from dynamo.toolkit.health.diagnosis import diagnose
    from dynamo_client.cli.cluster_report import fetch_cluster

    deadline_s = time.monotonic() + SETTLE_S
    cluster, roles, recovery_tables = await asyncio.gather(
        fetch_cluster(db), _fetch_direct_roles(db), _fetch_recovery_tables(db)
    )
    while True:
        cluster = cluster._replace(direct_roles=roles, recovery_tables=recovery_tables)
        diagnosis = diagnose(cluster)
        is_settling = (
            diagnosis.verdict("copies") == "warning" and diagnosis.verdict("nodes") == "ok"
        )
        if not is_settling or time.monotonic() >= deadline_s:
            return cluster, diagnosis
        await asyncio.sleep(POLL_S)
        cluster = await fetch_cluster(db)


async def _examine(db: Database, shows_all: bool) -> CommandResult:
    from dynamo.toolkit.health.copies import report_copies
    from dynamo.toolkit.health.loss_summary import describe_loss
    from dynamo.toolkit.health.losses import predict_losses

    cluster, diagnosis = await _diagnose_settled(db)
    copies, losses = report_copies(cluster), predict_losses(cluster)
    checks = {name: diagnosis.verdict(name) for name in diagnosis.checks}
    unchecked = [name for name, node in cluster.nodes.items() if node.vitals is None]
    report = {
        "verdict": diagnosis.verdict(),
        "checks": checks,
        "findings": [
            {"check": name, **found._asdict(), "tables": [*found.tables]}
            for name, found in diagnosis.findings
        ],
        "not_fully_checked": unchecked,
        "not_checked": {name: [*gap] for name, gap in diagnosis.unexamined.items()},
        "partitions": cluster.rings.ring.partitions,
        "copies": [*map(_copies_as_json, copies)],
        "losses": [*map(describe_loss, losses)],
    }
    lines = format_columns([(at, checks[at], diagnosis.describe_gap(at)) for at in checks])
    lines += _format_copies(copies, shows_all)
    lines += ["", *_format_losses(cluster, losses, shows_all)]
    for _, found in diagnosis.findings:
        lines += ["", f"{found.severity}: {found.problem}.", f"  {found.remedy}"]
    if unchecked:
        lines += ["", f"Not fully checked (unreachable): {', '.join(unchecked)}."]
    elif diagnosis.verdict() == "ok":
        lines += ["", f"No problems found on {format_count(len(cluster.nodes), 'node')}."]
    return CommandResult(EXIT_STATUSES[diagnosis.verdict()], report, lines)
