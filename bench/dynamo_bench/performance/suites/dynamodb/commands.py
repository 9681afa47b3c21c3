"""`dynamo-bench dynamodb` and `dynamo-bench dynamodb-retail`."""

import asyncio
import os
import shutil
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer
import uvloop
from rich.console import RenderableType

from dynamo.toolkit.process.extras import format_install_line
from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.memory import read_peak_bytes
from dynamo_bench.harness.options import Directory, Json, Release, Rounds, Seconds, refuse_options
from dynamo_bench.harness.releases import build_release_table, open_release
from dynamo_bench.harness.retail.dataset import SAMPLE, Invoice, group_invoices, read_rows
from dynamo_bench.performance.other_stores.adapter import HOST
from dynamo_bench.performance.suites.dynamodb.comparison import (
    DYNALITE,
    GATEWAY,
    ITEMS_MIN,
    RELEASE,
    TARGETS,
    Plan,
    compare,
)
from dynamo_bench.performance.suites.dynamodb.drill import run_drill
from dynamo_bench.performance.suites.dynamodb.local import CPU_TARGET, compare_local
from dynamo_bench.performance.suites.dynamodb.retail import Report, load, verify
from dynamo_bench.performance.suites.dynamodb.sick_nodes import run_sick_nodes_drill

TRANSACTION_COST_TARGET = 4
MEMORY_TARGET_MB = 200


def dynamodb(
    context: typer.Context,
    dynalite: Annotated[str, typer.Option(help="dynalite's command, from npm.")] = "dynalite",
    rounds: Rounds = 12,
    seconds: Seconds = 1.2,
    items: Annotated[int, typer.Option(min=ITEMS_MIN, help="Items to read and replace.")] = 5000,
    value_bytes: Annotated[int, typer.Option(min=1, max=400_000, help="Item size.")] = 1024,
    only_mix: Annotated[
        bool,
        typer.Option("--only-mix", help="Measure only the everyday requests on 400-byte items."),
    ] = False,
    local: Annotated[
        bool,
        typer.Option(
            "--local",
            help="Instead, measure the CPU time of `dynamo-ddb serve --data` for its start, and to "
            "create a table, put ten items, scan and delete it.",
        ),
    ] = False,
    release: Release = None,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Compare a DynamoDB gateway on three durable nodes with in-memory dynalite, or a release."""
    if local:
        others = ["seconds", "items", "value_bytes", "only_mix", "release"]
        refuse_options(context, others, "cannot be combined with --local")
        _show_local(_find_dynalite(dynalite), rounds, directory, as_json=as_json)
        return
    with ExitStack() as stack:
        if release:
            reference, command = RELEASE, stack.enter_context(open_release(release, directory))
        else:
            reference, command = DYNALITE, (_find_dynalite(dynalite),)
        plan = Plan(reference, command, rounds, seconds, items, value_bytes, directory, only_mix)
        result = uvloop.run(compare(plan))
    medians = {
        case: {server: result.compute_median(case, server)._asdict() for server in servers}
        for case, servers in result.samples.items()
    }
    parts: list[RenderableType] = [f"{'':36}{'requests/s':>11}{'server µs':>11}{'client µs':>11}"]
    for case, servers in medians.items():
        for server, sample in servers.items():
            parts.append(f"{case:26}{server:10}" + "".join(f"{n:11,.0f}" for n in sample.values()))
    costs, peak_mb = result.compute_transaction_cost(), result.gateway_peak_bytes / 1e6
    document: dict[str, object] = {
        "medians": medians,
        "transaction_cost": costs,
        "gateway_peak_mb": peak_mb,
    }
    if release:
        changes = result.compute_release_ratios()
        document |= {"release": release, "release_ratios": changes}
        parts.append(build_release_table(release, changes))
    else:
        ratios = {case: result.compute_ratio(case) for case in TARGETS if case in result.samples}
        document["ratios"] = ratios
        for case, ratio in ratios.items():
            figure = f"{case}: {ratio:.2f} × dynalite"
            parts.append(_judge(figure, f"at least {TARGETS[case]}", ratio >= TARGETS[case]))
    for unit, cost in costs.items():
        figure = f"two-item transaction with a token, by {unit}: {cost:.2f} updates"
        is_met = cost <= TRANSACTION_COST_TARGET
        parts.append(_judge(figure, f"at most {TRANSACTION_COST_TARGET}", is_met))
    figure = f"gateway's peak memory: {peak_mb:.0f} MB"
    parts.append(_judge(figure, f"under {MEMORY_TARGET_MB}", peak_mb < MEMORY_TARGET_MB))
    output.show_result(as_json, document, *parts)


def dynamodb_retail(
    context: typer.Context,
    file: Annotated[
        Path | None, typer.Argument(help="Online Retail file. Default: the bundled sample.")
    ] = None,
    lines: Annotated[int | None, typer.Option(min=1, help="Use only the first lines.")] = None,
    drill: Annotated[
        bool,
        typer.Option(
            "--drill",
            help="Load one node. Before matching, grow to three, replace a disk, back up, "
            "lose every disk and restore, with the gateway running.",
        ),
    ] = False,
    directory: Directory = None,
    sick_nodes: Annotated[
        bool,
        typer.Option(
            "--sick-nodes",
            help="Instead, load without retries while each node in turn is restarted, frozen and "
            "given a hung disk. Then look for every item in each node's store.",
        ),
    ] = False,
    fault_seconds: Annotated[
        float, typer.Option(min=0.5, help="With --sick-nodes, how long each fault lasts.")
    ] = 8,
) -> None:
    """Load invoices through boto3 into a new cluster, and match their totals through an index."""
    if sick_nodes:
        refuse_options(context, ["drill"], "cannot be combined with --sick-nodes")
        _show_sick_nodes_drill(_read_invoices(file, lines), fault_seconds, directory)
        return
    refuse_options(context, ["fault_seconds"], "needs --sick-nodes")
    if find_spec("boto3") is None:
        raise CannotMeasure(f"boto3 not installed; {format_install_line('bench')}")
    invoices = _read_invoices(file, lines)

    async def run() -> tuple[float, Report, int]:
        port = reserve_port()
        async with Cluster(directory, dynamodb_port=port) as cluster:
            load_s = await asyncio.to_thread(load, f"http://{HOST}:{port}", invoices)
            report = await asyncio.to_thread(verify, f"http://{HOST}:{port}", invoices)
            return load_s, report, read_peak_bytes(cluster.gateway_pid)

    load_s, report, peak_bytes = uvloop.run(
        run_drill(invoices, directory, typer.echo) if drill else run()
    )
    for source, totals in (("file", report.in_file), ("Query", report.queried)):
        typer.echo(
            f"{source:6}{totals.lines:,} lines, quantity {totals.quantity:,}, "
            f"revenue {totals.revenue.normalize():,f}"
        )
    typer.echo(
        f"loaded in {load_s:.1f} s, queried in {report.query_s:.1f} s; "
        f"gateway's peak memory: {peak_bytes / 1e6:.0f} MB"
    )
    if report.mismatches:
        raise CannotMeasure(f"{len(report.mismatches)} mismatches, such as {report.mismatches[0]}")
    typer.echo(f"all {report.products:,} products match")


def _find_dynalite(name: str) -> str:
    if program := shutil.which(name):
        return os.path.abspath(program)
    raise CannotMeasure(f"{name} is missing; `npm install -g dynalite`, or pass --dynalite")


def _show_local(dynalite: str, rounds: int, parent: Path | None, *, as_json: bool) -> None:
    cpu_ms = uvloop.run(compare_local(dynalite, rounds, parent))
    ratios = {case: each[GATEWAY] / each[DYNALITE] for case, each in cpu_ms.items()}
    lines = [
        _judge(
            f"{case}: {cpu_ms[case][GATEWAY]:.1f} ms of CPU, {ratio:.1f} × dynalite",
            f"at most {CPU_TARGET}",
            ratio <= CPU_TARGET,
        )
        for case, ratio in ratios.items()
    ]
    output.show_result(as_json, {"cpu_ms": cpu_ms, "ratios": ratios}, *lines)


def _read_invoices(file: Path | None, lines: int | None) -> list[Invoice]:
    if invoices := group_invoices(read_rows(file or SAMPLE, lines)):
        return invoices
    raise CannotMeasure(f"{file} has no invoice lines")


def _show_sick_nodes_drill(invoices: list[Invoice], fault_s: float, parent: Path | None) -> None:
    result = uvloop.run(run_sick_nodes_drill(invoices, fault_s, parent, typer.echo))
    typer.echo(
        f"{result.requests:,} requests, {len(result.failures):,} failed; "
        f"the slowest took {result.slowest_s:.2f} s"
    )
    for name, count in result.held.items():
        typer.echo(f"{name} holds {count:,} of {result.items:,} items")
    if problems := result.list_problems():
        raise CannotMeasure("; ".join(problems))


def _judge(figure: str, target: str, is_met: bool) -> str:
    return f"{figure} (target: {target}; {'met' if is_met else 'MISSED'})"
