"""The `shop-growth` command."""

import asyncio
from typing import Annotated

import typer
from rich.table import Table

from dynamo_bench.harness import output
from dynamo_bench.harness.options import Directory, Json, parse_sizes
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.shop.zones.scaling import ShopCosts, measure_shop

NODES_MAX = 12


def shop_growth(
    nodes: Annotated[str, typer.Option(help="Cluster sizes, comma-separated.")] = "1,3,6",
    rate: Annotated[
        float, typer.Option(min=1, max=1000, help="Actions per second; every tenth is a purchase.")
    ] = 50,
    seconds: Annotated[float, typer.Option(min=1, help="Seconds of load per size.")] = 12,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure the cost of a purchase as nodes and shop processes are added.

    All processes share this machine, so it does not show the throughput of more machines. With one
    node, each item has only one replica.
    """
    log, results = create_step_logger(), list[ShopCosts]()
    for size in parse_sizes(nodes, 1, NODES_MAX, "--nodes"):
        log(f"{size} nodes and shop processes")
        results.append(asyncio.run(measure_shop(size, rate, seconds, directory)))
    clusters = [
        each._asdict() | {"purchase": each.purchase._asdict(), "idle": each.idle._asdict()}
        for each in results
    ]
    columns = output.numeric_columns("nodes", "peer messages", "node CPU ms", "shop CPU ms")
    table = Table("", *columns, box=None)
    for label, field in (("per purchase", "purchase"), ("idle, per s", "idle")):
        for each in results:
            cells = [f"{value:,.1f}" for value in getattr(each, field)]
            table.add_row(label if each is results[0] else "", str(each.nodes), *cells)
    output.show_result(as_json, {"clusters": clusters}, table)
