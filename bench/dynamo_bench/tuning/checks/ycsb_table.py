"""Prints the YCSB table of the manual. Each cell is one `dynamo-bench run` on a local cluster."""

from typing import Annotated

import typer

from dynamo.util.quantities import format_percentage
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.options import Seconds, parse_choices
from dynamo_bench.harness.scratch import run_interruptibly
from dynamo_bench.harness.workloads.mixes import MIXES
from dynamo_bench.tuning.workloads.command import measure_plan
from dynamo_bench.tuning.workloads.driver import LoadPlan
from dynamo_client import connect

KINDS = ("lww", "siblings", "crdt", "strong", "transactional")
WORKLOADS = tuple(name for name in MIXES if name.startswith("ycsb-"))
IN_FLIGHT = 32
WARM_UP_S = 0.3


def main(
    keys: Annotated[int, typer.Option(min=IN_FLIGHT, help="Items in each table.")] = 5000,
    seconds: Seconds = 1.5,
    kinds: Annotated[str, typer.Option(help="The rows.")] = ",".join(KINDS),
    workloads: Annotated[str, typer.Option(help="The columns.")] = ",".join(WORKLOADS),
) -> None:
    """Print the operations per second of each YCSB workload on each table kind, as Markdown."""
    rows = parse_choices(kinds, KINDS, "--kinds")
    columns = parse_choices(workloads, WORKLOADS, "--workloads")

    async def measure() -> None:
        async with Cluster() as cluster, connect(cluster.seeds, timeout_ms=30_000) as db:
            _print_row("Table", *(name[-1].upper() for name in columns))
            typer.echo("|---" * (1 + len(columns)) + "|")
            for kind in rows:
                if kind == "transactional":
                    await db.transactions.create_table(kind)
                else:
                    await db.create_table(kind, conflict_rule=kind)
                plan = LoadPlan(
                    "get", kind, keys, concurrency=IN_FLIGHT, warm_up_s=WARM_UP_S, seconds=seconds
                )
                cells = [await _measure_cell(cluster, plan._replace(workload=w)) for w in columns]
                _print_row(f"`{kind}`", *cells)

    run_interruptibly(measure())
    output.show_facts(output.create_console(), machine_facts())


async def _measure_cell(cluster: Cluster, plan: LoadPlan) -> str:
    result = await measure_plan(cluster.seeds, plan)
    if not result.total.operations:
        raise CannotMeasure(f"no operation of {plan.workload} succeeded on {plan.table}")
    failed = f" ({format_percentage(result.failed_share, 1)} failed)" if result.failed_share else ""
    return f"{result.total.ops_per_s:,.0f}{failed}"


def _print_row(*cells: str) -> None:
    typer.echo(f"| {' | '.join(cells)} |")


if __name__ == "__main__":
    typer.run(main)
