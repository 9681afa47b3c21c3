"""`dynamo-bench peers`: what may be said and what it means."""

import json
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
import uvloop

from dynamo_bench.cli.options import chosen
from dynamo_bench.harness.machine import load_average, machine_facts
from dynamo_bench.harness.progress import steps
from dynamo_bench.reports import terminal as report
from dynamo_bench.workloads import Workload
from dynamo_bench.workloads.command import Json

if TYPE_CHECKING:
    from dynamo_bench.other_stores.comparison import Measured, Plan
    from dynamo_bench.other_stores.peer import Peer, Wanted

NAMES = ("dynamo-kv", "redis", "etcd", "cassandra", "dynamodb")
ALL = ",".join(NAMES)
WORKLOADS: tuple[Workload, ...] = ("put", "get", "mixed", "ycsb-a", "ycsb-b", "ycsb-c")
"""Those that only read and overwrite: that much means the same in all these stores."""

Only = Annotated[str, typer.Option(metavar="NAME[,…]", help="Stores to compare.")]
Workloads = Annotated[str, typer.Option(metavar="NAME[,…]", help=f"Of {', '.join(WORKLOADS)}.")]
Cassandra = Annotated[
    str | None, typer.Option(metavar="HOST[:PORT][,…]", help="A running Cassandra or ScyllaDB.")
]
DynamoDB = Annotated[
    str | None, typer.Option(metavar="URL", help="A running endpoint of that protocol.")
]
Page = Annotated[
    Path | None, typer.Option(dir_okay=False, help="Keep the tables there, as Markdown.")
]
Directory = Annotated[
    Path | None,
    typer.Option("--dir", help="Where the servers keep their data; must be on a real disk."),
]


def peers(
    only: Only = ALL,
    workloads: Workloads = "put,get,ycsb-a",
    rounds: Annotated[int, typer.Option(min=1, help="How often each is measured.")] = 3,
    seconds: Annotated[float, typer.Option(min=0.1, help="Of each measurement.")] = 10,
    concurrency: Annotated[int, typer.Option(min=1, help="Operations in flight.")] = 64,
    keys: Annotated[int, typer.Option(min=1, help="Different keys.")] = 20_000,
    value_bytes: Annotated[int, typer.Option(min=1, help="Bytes of each value.")] = 1024,
    cassandra: Cassandra = None,
    dynamodb: DynamoDB = None,
    page: Page = None,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure this store beside others, each with three servers on this machine, in turn."""
    from dynamo_bench.other_stores.comparison import Plan, figures_table, page_of, settings_table
    from dynamo_bench.other_stores.peer import Wanted

    names, loads = chosen(only, NAMES, "--only"), chosen(workloads, WORKLOADS, "--workloads")
    if concurrency > keys:
        raise typer.BadParameter("must not exceed --keys", param_hint="--concurrency")
    plan, facts = Plan(rounds, seconds, keys, value_bytes, concurrency, loads), machine_facts()
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as place:
        wanted = Wanted(Path(place), concurrency, cassandra, dynamodb)
        opened, absent, found = uvloop.run(_measured(names, wanted, plan))
    facts["load_average_after"] = load_average()
    if page and opened:
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(page_of(found, opened, absent, plan, facts))
    console = report.console(stderr=as_json)
    for table in (figures_table(found, plan), settings_table(opened)) if opened else ():
        console.print(table.for_terminal())
    for name, why in absent.items():
        console.print(f"not compared: {name}: {why}", markup=False, soft_wrap=True)
    report.show_facts(console, facts)
    if as_json:
        figures = {
            name: {what: [each.as_json() for each in of] for what, of in kinds.items()}
            for name, kinds in found.items()
        }
        settings = {peer.name: peer.said for peer in opened}
        told = {"machine": facts, "figures": figures, "settings": settings, "absent": absent}
        typer.echo(json.dumps(told))
    raise typer.Exit(0 if opened else 1)


async def _measured(
    names: "list[str]", wanted: "Wanted", plan: "Plan"
) -> "tuple[list[Peer], dict[str, str], Measured]":
    from dynamo_bench.other_stores.comparison import compare, open_all

    tell = steps()
    async with AsyncExitStack() as stack:
        opened, absent = await open_all(stack, names, wanted, plan, tell)
        return opened, absent, await compare(opened, plan, tell)
