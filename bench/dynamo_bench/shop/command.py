"""The `chaos-shop`, `shoppers` and `boutique` commands."""

import asyncio
import math
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
import uvloop
from rich.console import Console
from rich.table import Table

from dynamo_bench.chaos.report import MARKS
from dynamo_bench.chaos.runner import Runner
from dynamo_bench.harness import output
from dynamo_bench.harness.machine import load_average, machine_facts
from dynamo_bench.harness.options import Directory, JsonAndProgress
from dynamo_bench.shop import latency
from dynamo_bench.shop.boutique import VisitTotals, run_visits
from dynamo_bench.shop.calls import channel
from dynamo_bench.shop.chaos import ShopChaosPlan, ShopChaosResult, run
from dynamo_bench.shop.process import ShopProcess
from dynamo_bench.shop.regional_checkout import measure_checkout
from dynamo_bench.shop.start_cost import StartCost, compare_starts
from dynamo_bench.shop.zones.outage import TIMELY_S, Availability, run_outage


def chaos_shop(
    context: typer.Context,
    clients: Annotated[int, typer.Option(min=1, help="Customers.")] = 200,
    units: Annotated[
        int,
        typer.Option(
            min=1, help="Stock of the contended product. --zone defaults to 60% of clients."
        ),
    ] = 20,
    kills: Annotated[int, typer.Option(min=0, help="Processes killed, one after another.")] = 30,
    seconds: Annotated[float, typer.Option(min=1, help="Period over which to kill them.")] = 60,
    seed: Annotated[
        int | None, typer.Option(help="Seed of the kill schedule. [default: random]")
    ] = None,
    directory: Directory = None,
    as_json: JsonAndProgress = False,
    zone: Annotated[
        bool,
        typer.Option("--zone", help="Instead of --kills, run three zones and kill one for good."),
    ] = False,
) -> None:
    """Sell out a product while killing shop processes, then audit the shop.

    Without --zone, it then also changes carts while only one store node is up, and on both sides of
    a network partition.

    Exit status: 0 all checks passed, 1 a check failed, 2 usage error.
    """
    runner = Runner(seed, directory, as_json=as_json)
    out = runner.out
    out.print(f"seed {runner.seed}")
    source = context.get_parameter_source("units")
    if zone and source is not None and source.name == "DEFAULT":
        units = math.ceil(0.6 * clients)
    plan = ShopChaosPlan(clients, units, 1 if zone else kills, seconds, runner.seed)
    extra: dict[str, object] = {}

    async def execute(logs: Path, _: object) -> ShopChaosResult:
        if not zone:
            return await run(plan, directory, runner.log, logs)
        outcome, availability = await run_outage(plan, directory, runner.log, logs)
        extra["availability"] = _show_availability(out, availability)
        return outcome

    def report(outcome: ShopChaosResult) -> dict[str, object]:
        killed = "a zone was" if zone else f"{len(outcome.kills)} processes were"
        failures = sum(outcome.failures.values())
        out.print(
            f"{killed} killed, {failures:,} calls repeated; "
            f"{outcome.purchases} purchases were tried"
        )
        return _as_json(plan, outcome) | extra

    runner.run_drill(execute, report)


def _show_availability(out: Console, availability: Availability) -> dict[str, object]:
    """Print the figures and return them for JSON."""
    periods = {"before": availability.before, "after": availability.after}
    for name, (purchases, timely, slowest_s) in periods.items():
        out.print(
            f"{name} the kill: {timely} of {purchases} purchases ({timely / (purchases or 1):.1%}) "
            f"ended within {TIMELY_S:g} s, all within {slowest_s:.1f} s"
        )
    out.print(f"recovery time: {availability.recovery_s:.1f} s")
    figures = {name: period._asdict() for name, period in periods.items()}
    return {**figures, "recovery_s": availability.recovery_s}


def _build_start_table(costs: dict[str, StartCost]) -> Table:
    columns = output.numeric_columns("CPU s", "memory (PSS) MiB", "sum of RSS MiB")
    table = Table("", *columns, box=None)
    for name, cost in costs.items():
        table.add_row(name, *(f"{figure:,.1f}" for figure in cost))
    table.add_row("ratio", *(f"{new / old:.2f}" for new, old in zip(*costs.values(), strict=True)))
    return table


def shoppers(
    context: typer.Context,
    rate: Annotated[float, typer.Option(min=1, help="Actions per second.")] = 20,
    seconds: Annotated[float, typer.Option(min=5, help="Seconds per rate, after warm-up.")] = 60,
    climb: Annotated[
        bool,
        typer.Option("--climb/--no-climb", help="Find the highest rate that meets the targets."),
    ] = True,
    baseline: Annotated[
        Path | None,
        typer.Option(
            exists=True,
            dir_okay=False,
            help="Then measure this dynamo-shop of another installation, and print the ratio.",
        ),
    ] = None,
    regions: Annotated[
        bool,
        typer.Option(
            "--regions",
            help="Instead, measure checkouts over HTTP in the home of three regions, 80 ms apart.",
        ),
    ] = False,
    start_against: Annotated[
        str | None,
        typer.Option(
            metavar="REVISION",
            help="Instead, compare an empty shop's CPU time and memory with this git revision's.",
        ),
    ] = None,
    directory: Directory = None,
    as_json: JsonAndProgress = False,
) -> None:
    """Measure shop latency at a fixed rate while a storage node is killed.

    Exit status: 0 latency targets met, 1 a target was missed, 2 usage error.
    """
    out, facts = output.create_console(stderr=as_json), machine_facts()
    if start_against is not None:
        for name in sorted(context.params.keys() - {"start_against", "directory", "as_json"}):
            if (source := context.get_parameter_source(name)) and source.name != "DEFAULT":
                raise typer.BadParameter(f"--start-against cannot be combined with --{name}")
        costs = uvloop.run(compare_starts(start_against, directory))
        out.print(_build_start_table(costs))
        output.show_facts(out, facts)
        if as_json:
            figures = {name: cost._asdict() for name, cost in costs.items()}
            output.print_json({"machine": facts, "starts": figures})
        return
    if regions:
        checks = uvloop.run(measure_checkout(directory, partial(out.print, style="dim")))
        output.show_checks(out, checks)
        output.show_facts(out, facts)
        if as_json:
            output.print_json({"machine": facts, "checks": [each._asdict() for each in checks]})
        raise typer.Exit(0 if all(check.holds for check in checks) else 1)
    plan = latency.LatencyPlan(rate, seconds, climb)

    def measure(executable: Path | None) -> list[latency.RateResult]:
        log = partial(out.print, style="dim")
        return uvloop.run(latency.measure(plan, directory, log, executable))

    results = measure(None)
    output.show_stats(out, results[0].stats)
    output.show_checks(out, results[0].checks())
    best = _show_rates(out, results)
    report: dict[str, object] = {"machine": facts, "cells": list(map(_result_json, results))}
    if baseline is not None:
        out.print(f"baseline: {baseline}", markup=False)
        others = measure(baseline)
        report["baseline_cells"] = list(map(_result_json, others))
        if other_best := _show_rates(out, others):
            out.print(f"{best / other_best:.2f} times the baseline's rate")
    facts["load_average_after"] = load_average()
    output.show_facts(out, facts)
    if as_json:
        output.print_json(report)
    raise typer.Exit(0 if results[0].holds else 1)


def _show_rates(out: Console, results: list[latency.RateResult]) -> float:
    """Print a row per rate; return the highest that met the targets, or 0."""
    actions = "checkout", "add", "search"
    names = (
        "actions/s",
        *(f"{each} p99 ms" for each in actions),
        "failed",
        "busy cores",
        "CPU ms/action",
    )
    table = Table(*output.numeric_columns(*names), "holds")
    for result in sorted(results):
        p99s = [str(result.stats[action].p99_ms) for action in actions]
        cpu = f"{result.busy_cores:.2f}", f"{1000 * result.busy_cores / result.rate:.1f}"
        table.add_row(f"{result.rate:.0f}", *p99s, str(result.failed), *cpu, MARKS[result.holds])
    out.print(table)
    if best := max((result.rate for result in results if result.holds), default=0):
        out.print(f"targets met up to {best:.0f} actions per second, {best / 10:.0f} checkouts")
    return best


def boutique(
    purchases: Annotated[int, typer.Option(min=1, help="Purchases to make.")] = 1000,
    at_once: Annotated[int, typer.Option(min=1, max=64, help="Visitors at a time.")] = 8,
    directory: Directory = None,
    as_json: JsonAndProgress = False,
) -> None:
    """Replay Online Boutique page visits over its gRPC API.

    Exit status: 0 all purchases succeeded, 1 a purchase failed, 2 usage error.
    """
    out = output.create_console(stderr=as_json)

    async def visit() -> VisitTotals:
        out.print("starting the shop", style="dim")
        async with (
            ShopProcess(directory=directory) as shop,
            channel(shop.facts["shop"]) as services,
        ):
            out.print(f"{at_once} visitors, {purchases:,} purchases", style="dim")
            return await run_visits(services, purchases, at_once)

    totals = asyncio.run(visit())
    for error, count in totals.errors.most_common():
        out.print(f"{count:>6,} {error}", soft_wrap=True, markup=False)
    out.print(f"{totals.orders:,} orders, {totals.calls:,} calls, {totals.errors.total():,} errors")
    if as_json:
        output.print_json(totals._asdict())
    raise typer.Exit(0 if totals.orders == purchases else 1)


def _result_json(result: latency.RateResult) -> dict[str, object]:
    stats = {action: each.as_json() for action, each in result.stats.items()}
    return {
        "rate": result.rate,
        "holds": result.holds,
        "figures": stats,
        "busy_cores": result.busy_cores,
    }


def _as_json(plan: ShopChaosPlan, outcome: ShopChaosResult) -> dict[str, object]:
    return {
        **plan._asdict(),
        "killed": [kill._asdict() for kill in outcome.kills],
        "repeated_calls": dict(outcome.failures),
        "purchases": outcome.purchases,
    }
