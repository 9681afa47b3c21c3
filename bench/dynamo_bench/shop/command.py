"""`dynamo-bench chaos-shop`, `shoppers` and `boutique`: what may be said and what it means."""

import asyncio
import json
from pathlib import Path
from random import SystemRandom
from typing import Annotated

import typer
from rich.table import Table

from dynamo_bench.chaos.report import MARKS
from dynamo_bench.harness.machine import load_average, machine_facts
from dynamo_bench.reports import terminal as reports
from dynamo_bench.shop import latency as pace
from dynamo_bench.shop.boutique import Visits, visits
from dynamo_bench.shop.calls import channel
from dynamo_bench.shop.chaos import Outcome, Plan, run
from dynamo_bench.shop.process import OpenShop

SEED_MAX = 1 << 32

Directory = Annotated[
    Path | None, typer.Option("--dir", help="Where the data lies during the run.")
]
AsJson = Annotated[
    bool, typer.Option("--json", help="One JSON object on stdout; what goes on, on stderr.")
]


def chaos_shop(
    clients: Annotated[int, typer.Option(min=1, help="Customers.")] = 200,
    units: Annotated[int, typer.Option(min=1, help="Of the product that all want.")] = 20,
    kills: Annotated[int, typer.Option(min=0, help="Processes killed, one after another.")] = 30,
    seconds: Annotated[float, typer.Option(min=1, help="In which they are killed.")] = 60,
    seed: Annotated[int | None, typer.Option(help="Who, and when. [default: a new one]")] = None,
    directory: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Have too many customers buy out a shop whose processes are killed, and check every account.

    Exit status: 0 every promise was kept, 1 one was not, 2 wrong usage.
    """
    seed = SystemRandom().randrange(SEED_MAX) if seed is None else seed
    out = reports.console(stderr=as_json)
    out.print(f"seed {seed}")
    plan = Plan(clients, units, kills, seconds, seed)
    outcome = asyncio.run(run(plan, directory, lambda text: out.print(text, style="dim")))
    failures = sum(outcome.failures.values())
    out.print(
        f"{len(outcome.kills)} processes were killed, {failures:,} calls repeated; "
        f"{outcome.purchases} purchases were tried"
    )
    for verdict in outcome.verdicts:
        out.print(MARKS[verdict.holds], f" {verdict.claim}: {verdict.because}", soft_wrap=True)
    if as_json:
        typer.echo(json.dumps(_as_json(plan, outcome)))
    raise typer.Exit(0 if outcome.holds else 1)


def shoppers(
    rate: Annotated[float, typer.Option(min=1, help="Actions a second.")] = 20,
    seconds: Annotated[float, typer.Option(min=5, help="Of each rate, after a warm-up.")] = 60,
    climb: Annotated[
        bool, typer.Option("--climb/--no-climb", help="Find the highest rate that holds.")
    ] = True,
    directory: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Measure a shop by the clock while a node of its store is killed; what `make bench-shop` runs.

    Exit status: 0 checkouts and carts are as fast as promised, 1 they are not, 2 wrong usage.
    """
    out, facts = reports.console(stderr=as_json), machine_facts()
    plan = pace.Plan(rate, seconds, climb)
    cells = asyncio.run(pace.measure(plan, directory, lambda text: out.print(text, style="dim")))
    reports.show_figures(out, cells[0].figures)
    reports.show_checks(out, cells[0].checks())
    table = Table(*reports.numbers("actions/s", "checkout p99 ms", "add p99 ms", "failed"), "holds")
    for cell in sorted(cells):
        p99s = [str(cell.figures[action].p99_ms) for action in ("checkout", "add")]
        table.add_row(f"{cell.rate:.0f}", *p99s, str(cell.failed), MARKS[cell.holds])
    out.print(table)
    if best := max((cell.rate for cell in cells if cell.holds), default=None):
        out.print(f"both hold up to {best:.0f} actions a second, {best / 10:.0f} checkouts")
    facts["load_average_after"] = load_average()
    reports.show_facts(out, facts)
    if as_json:
        typer.echo(json.dumps({"machine": facts, "cells": [_cell(cell) for cell in cells]}))
    raise typer.Exit(0 if cells[0].holds else 1)


def boutique(
    purchases: Annotated[int, typer.Option(min=1, help="Each through all pages.")] = 1000,
    at_once: Annotated[int, typer.Option(min=1, max=64, help="Visitors at a time.")] = 8,
    directory: Directory = None,
    as_json: AsJson = False,
) -> None:
    """Go through the pages of the public demo Online Boutique, over its API, again and again.

    Exit status: 0 every purchase was made without an error, 1 one was not, 2 wrong usage.
    """
    out = reports.console(stderr=as_json)

    async def visited() -> Visits:
        out.print("opening the shop", style="dim")
        async with OpenShop(directory=directory) as shop, channel(shop.facts["shop"]) as services:
            out.print(f"{at_once} visitors, {purchases:,} purchases", style="dim")
            return await visits(services, purchases, at_once)

    found = asyncio.run(visited())
    for error, count in found.errors.most_common():
        out.print(f"{count:>6,} {error}", soft_wrap=True, markup=False)
    out.print(f"{found.orders:,} orders, {found.calls:,} calls, {found.errors.total():,} errors")
    if as_json:
        typer.echo(json.dumps(found._asdict()))
    raise typer.Exit(0 if found.orders == purchases else 1)


def _cell(cell: pace.Cell) -> dict[str, object]:
    figures = {action: each.as_json() for action, each in cell.figures.items()}
    return {"rate": cell.rate, "holds": cell.holds, "figures": figures}


def _as_json(plan: Plan, outcome: Outcome) -> dict[str, object]:
    """The shape that scripts rely on."""
    return {
        **plan._asdict(),
        "killed": [kill._asdict() for kill in outcome.kills],
        "repeated_calls": dict(outcome.failures),
        "purchases": outcome.purchases,
        "verdicts": [verdict._asdict() for verdict in outcome.verdicts],
        "holds": outcome.holds,
    }
