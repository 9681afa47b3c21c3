"""The `growth` command."""

import gc
from pathlib import Path
from typing import Annotated

import typer
import uvloop
from rich.table import Table

from dynamo.model.workers import WORKERS_MAX
from dynamo_bench.harness import output
from dynamo_bench.harness.options import Directory, Json, parse_sizes
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.performance.suites.growth.costs import Costs, Usage
from dynamo_bench.performance.suites.growth.real import measure_real
from dynamo_bench.performance.suites.growth.sizes import Sizes, parse_situation

NODES_MIN, REAL_NODES_MAX, SIMULATED_NODES_MAX = 3, 32, 100


def growth(
    nodes: Annotated[
        str, typer.Option(help="Sizes of real clusters, comma-separated; empty for none.")
    ] = "3,6,12",
    simulated: Annotated[
        str, typer.Option(help="Sizes of simulated clusters, likewise.")
    ] = "3,12,30,100",
    seconds: Annotated[
        float, typer.Option(min=0.1, help="Seconds per load; idling takes 3 times that, up to 10.")
    ] = 3.4,
    workers: Annotated[
        int, typer.Option(min=1, max=WORKERS_MAX, help="Workers of each simulated node.")
    ] = 1,
    steps: Annotated[
        str,
        typer.Option(
            help="Instead, report the longest event loop step while an operator changes simulated "
            "clusters. Situations, comma-separated: small; tables, hints, partitions or nodes at "
            "their supported limit; several of those joined by +; or all."
        ),
    ] = "",
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure how CPU time and traffic per operation grow with the cluster."""
    if steps:
        _report_steps({name: parse_situation(name) for name in steps.split(",")}, as_json)
        return
    real_sizes = parse_sizes(nodes, NODES_MIN, REAL_NODES_MAX, "--nodes")
    simulated_sizes = parse_sizes(simulated, NODES_MIN, SIMULATED_NODES_MAX, "--simulated")
    results = _measure(real_sizes, simulated_sizes, workers, seconds, directory)
    clusters = [
        {
            "nodes": costs.nodes,
            "simulated": costs.is_simulated,
            "costs": {name: usage._asdict() for name, usage in _list_costs(costs).items()},
            "busiest_node_cpu_us": costs.busiest_cpu_us,
        }
        for costs in results
    ]
    groups = [[each for each in results if each.is_simulated == kind] for kind in (False, True)]
    tables = [_build_table(group) for group in groups if group]
    if real := groups[0]:
        tables.append(build_gain_table(real))
    output.show_result(as_json, {"clusters": clusters}, *tables)


def _measure(
    real: list[int], simulated: list[int], workers: int, seconds: float, directory: Path | None
) -> list[Costs]:
    # Imported late: the simulator would slow down the start of every other command.
    from dynamo_bench.performance.suites.growth.simulated import SimulatedRun

    log, results = create_step_logger(), []
    for size in real:
        log(f"{size} nodes")
        results.append(uvloop.run(measure_real(size, seconds, directory)))
    for size in simulated:
        log(f"{size} simulated nodes")
        gc.disable()  # a million links are many objects to visit, and none is garbage
        try:
            results.append(SimulatedRun(size, workers).measure(1000 * min(3 * seconds, 10.0)))
        finally:
            gc.enable()
    return results


def _report_steps(situations: dict[str, Sizes], as_json: bool) -> None:
    from dynamo_bench.performance.suites.growth.steps import OperatorRun

    log, results = create_step_logger(), []
    table = Table("situation", "event", *output.numeric_columns("CPU ms"), "node", "step", box=None)
    for name, sizes in situations.items():
        log(name)
        gc.disable()
        try:
            longest = dict(OperatorRun(sizes).measure())
        finally:
            gc.enable()
        for event, step in longest.items():
            table.add_row(name, event, f"{step.cpu_ms:,.1f}", step.node, step.kind)
        events = {event: step._asdict() for event, step in longest.items()}
        results.append({"name": name, **sizes._asdict(), "longest_steps": events})
    output.show_result(as_json, {"situations": results}, table)


def _list_costs(costs: Costs) -> dict[str, Usage]:
    return {**costs.operations, "idle node, per s": costs.idle}


def _build_table(group: list[Costs]) -> Table:
    """Show each cost by size, and the ratio of the largest cluster to the smallest."""
    is_simulated = group[0].is_simulated
    sizes = output.numeric_columns(*(f"{costs.nodes} nodes" for costs in group), "growth")
    table = Table("simulated" if is_simulated else "real", "", *sizes, box=None)
    units = {"messages": "peer messages", "bytes": "peer bytes", "cpu_us": "node CPU µs"}
    for name in _list_costs(group[0]):
        for field in Usage._fields[: 2 if is_simulated else 3]:
            values = [max(0.0, getattr(_list_costs(costs)[name], field)) for costs in group]
            cells = [f"{value:,.{1 if field == 'messages' else 0}f}" for value in values]
            ratio = f"{values[-1] / values[0]:.2f}" if values[0] >= 0.1 else ""
            table.add_row(name if field == "messages" else "", units[field], *cells, ratio)
    return table


def build_gain_table(group: list[Costs]) -> Table:
    """Show the busiest node's cost by size, and the smallest cluster's ratio to the largest."""
    sizes = output.numeric_columns(*(f"{costs.nodes} nodes" for costs in group), "gain")
    ideal = group[-1].nodes / group[0].nodes
    caption = f"The ideal gain is {ideal:.1f}. This is not a measured throughput."
    table = Table("busiest node, CPU µs per call", *sizes, box=None, caption=caption)
    for name in group[0].busiest_cpu_us:
        values = [costs.busiest_cpu_us[name] for costs in group]
        gain = f"{values[0] / values[-1]:.1f}" if values[0] and values[-1] else ""
        table.add_row(name, *(f"{value:,.0f}" for value in values), gain)
    return table
