"""The `gameday` command."""

from pathlib import Path
from typing import Annotated

import typer
import uvloop
from rich.table import Table

from dynamo_bench.chaos.report import show_verdicts
from dynamo_bench.harness import output
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.options import Directory, JsonAndProgress
from dynamo_bench.shop.gameday.idle import check_idle, measure_idle_percent
from dynamo_bench.shop.gameday.report import PhaseResult, is_capacity_exceeded
from dynamo_bench.shop.gameday.run import GamedayPlan, GamedayResult, run

ACCOUNTS = 60
_COLUMNS = (
    "offered/s",
    "served/s",
    "shed",
    "degraded",
    "failed",
    "checkouts",
    "p99 ms",
    "recovery",
)


def gameday(
    rate: Annotated[
        float | None,
        typer.Option(
            min=1,
            max=10_000,
            help="Visits per second at the base. [default: a ninth of the measured capacity]",
        ),
    ] = None,
    seconds: Annotated[
        float, typer.Option(min=10, max=3600, help="Duration of all phases together.")
    ] = 100,
    accounts: Annotated[
        int, typer.Option(min=1, help="Customers; each makes one purchase at a time.")
    ] = ACCOUNTS,
    seed: Annotated[int, typer.Option(help="Seed of the arrival times.")] = 0,
    idle: Annotated[
        bool, typer.Option("--idle", help="Send no load; measure the CPU time for --seconds.")
    ] = False,
    directory: Directory = None,
    as_json: JsonAndProgress = False,
) -> None:
    """Raise a shop's load tenfold while injecting faults, then audit the shop.

    Exit status: 0 all checks passed, 1 a check failed, 2 usage error.
    """
    if idle:
        if (rate, accounts, seed) != (None, ACCOUNTS, 0):
            raise typer.BadParameter("--idle sends no load; omit --rate, --accounts and --seed")
        raise typer.Exit(0 if _report_idle(seconds, directory, as_json) else 1)
    out, facts = output.create_console(stderr=as_json), machine_facts()
    plan = GamedayPlan(rate, seconds, accounts, seed)
    result = uvloop.run(run(plan, directory, lambda text: out.print(text, style="dim")))
    table = Table("phase", *output.numeric_columns(*_COLUMNS), box=None, padding=(0, 1, 0, 0))
    for phase in result.phases:
        table.add_row(*_format_phase(phase))
    out.print(table)
    if is_capacity_exceeded(result.phases):
        out.print("the peak exceeded the shop's capacity")
    else:
        out.print("the peak did NOT exceed the shop's capacity; raise --rate to test overload")
    show_verdicts(out, [*result.targets, *result.audit])
    output.show_facts(out, facts)
    if as_json:
        output.print_json({"machine": facts, **plan._asdict(), **_as_json(result)})
    raise typer.Exit(0 if result.holds else 1)


def _report_idle(seconds: float, directory: Path | None, as_json: bool) -> bool:
    out, facts = output.create_console(stderr=as_json), machine_facts()
    percent = uvloop.run(measure_idle_percent(seconds, directory))
    verdict = check_idle(percent)
    show_verdicts(out, [verdict])
    output.show_facts(out, facts)
    if as_json:
        figures = {"seconds": seconds, "idle_cpu_percent": round(percent, 2)}
        output.print_json({"machine": facts, **figures, "holds": verdict.holds})
    return bool(verdict.holds)


def _format_phase(phase: PhaseResult) -> list[str]:
    failed = f" ({phase.failed_checkouts} failed)" if phase.failed_checkouts else ""
    recovery = {None: "", False: "none", True: f"{phase.recovery_s} s"}[phase.recovered]
    return [
        phase.name,
        f"{phase.offered_per_s:.0f}",
        f"{phase.served_per_s:.0f}",
        *(f"{each:.1%}" for each in (phase.shed_share, phase.degraded_share, phase.failed_share)),
        f"{phase.checkouts}{failed}",
        "-" if phase.checkout_p99_ms is None else f"{phase.checkout_p99_ms:.0f}",
        recovery,
    ]


def _as_json(result: GamedayResult) -> dict[str, object]:
    return {
        **result._asdict(),
        **{
            name: [each._asdict() for each in getattr(result, name)]
            for name in ("phases", "targets", "audit")
        },
        "capacity_exceeded": is_capacity_exceeded(result.phases),
        "holds": result.holds,
    }
