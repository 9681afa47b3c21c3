"""The command line of `dynamo-bench`: what may be said and what it means."""

import asyncio
import json
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer
import uvloop
from rich.console import Console

from dynamo_bench.baseline import compare as comparing
from dynamo_bench.baseline.cluster import Yardstick
from dynamo_bench.baseline.history import append_run
from dynamo_bench.baseline.load import Load
from dynamo_bench.baseline.targets import WORKLOADS, Cell
from dynamo_bench.chaos.command import chaos
from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.connection import loads_over
from dynamo_bench.harness.machine import load_average, machine_facts
from dynamo_bench.harness.measure import Figures
from dynamo_bench.harness.progress import progress_bar, steps
from dynamo_bench.harness.random_coordinator import Anyone
from dynamo_bench.other_stores.command import peers
from dynamo_bench.paper.command import paper
from dynamo_bench.reports import terminal as report
from dynamo_bench.reports.command import history
from dynamo_bench.reports.command import report as report_page
from dynamo_bench.retail import dataset as retail
from dynamo_bench.retail import download as retail_source
from dynamo_bench.retail.command import retail as load_retail
from dynamo_bench.retail.replay import Comparison, Replayer
from dynamo_bench.shop.carts import CartWorkload, cart_load_over
from dynamo_bench.shop.command import boutique, chaos_shop, shoppers
from dynamo_bench.shop.year.command import shop_year
from dynamo_bench.suites import batches as batching
from dynamo_bench.suites import catch_up as catching_up
from dynamo_bench.suites import scale
from dynamo_bench.suites import strong as strong_tables
from dynamo_bench.tuning.command import tune
from dynamo_bench.tuning.pbs.command import predict
from dynamo_bench.tuning.sweep.command import sweep
from dynamo_bench.workloads.command import run
from dynamo_client import RAW, connect

app = typer.Typer(
    name="dynamo-bench",
    help="Measures a dynamo-kv cluster, and predicts what it would do with another R and W.",
    no_args_is_help=True,
    add_completion=False,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)

app.command()(chaos)
app.command("retail")(load_retail)
app.command()(history)
app.command()(paper)
app.command("report")(report_page)
app.command()(peers)
app.command()(predict)
app.command("shop-year")(shop_year)
app.command()(chaos_shop)
app.command()(shoppers)
app.command()(boutique)
app.command()(run)
app.command()(sweep)
app.command()(tune)

DOWNLOADED = Path("build/online_retail.csv.gz")

Seeds = Annotated[str, typer.Option(metavar="HOST:PORT[,…]", help="Nodes to begin with.")]
Json = Annotated[bool, typer.Option("--json", help="One JSON object on stdout, nothing else.")]
ValueBytes = Annotated[int, typer.Option(min=1, help="Bytes of each value.")]
Directory = Annotated[
    Path | None,
    typer.Option("--dir", help="Where the nodes keep their data; must be on a real disk."),
]


@app.command()
def shop(
    workload: Annotated[CartWorkload, typer.Option(help="What the workers do.")] = "add",
    address: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Where `dynamo-shop serve` listens.")
    ] = "127.0.0.1:7900",
    concurrency: Annotated[int, typer.Option(min=1, help="Calls in flight.")] = 64,
    duration: Annotated[float, typer.Option(min=0.1, help="Seconds.")] = 10,
    as_json: Json = False,
) -> None:
    """Load the carts of a running shop over gRPC; `hot`: all workers change one cart."""

    async def measured() -> Figures:
        async with cart_load_over(address) as load:
            with progress_bar(workload) as progress:
                return await load.measure(
                    workload, concurrency=concurrency, seconds=duration, progress=progress
                )

    figures = asyncio.run(measured())
    if as_json:
        _print_json({**figures.as_json(), "workload": workload, "concurrency": concurrency})
    else:
        report.show_figures(report.console(), {f"{workload} × {concurrency}": figures})


@app.command()
def replay(
    file: Annotated[Path, typer.Argument(exists=True, dir_okay=False, help="Retail CSV or XLSX.")],
    seeds: Seeds = "127.0.0.1:7400",
    table: Annotated[str, typer.Option(help="The table; it must hold no earlier replay.")] = "cart",
    lines: Annotated[int | None, typer.Option(min=1, help="Only that many lines.")] = None,
    in_flight: Annotated[int, typer.Option(min=1, help="Invoices at a time.")] = 64,
    verify_only: Annotated[
        bool, typer.Option("--verify-only", help="Compare what an earlier replay wrote.")
    ] = False,
    as_json: Json = False,
) -> None:
    """Turn invoice lines into carts, then prove that none is missing and none is there twice."""
    invoices = retail.invoices(retail.read_rows(file, lines))

    async def replayed() -> tuple[Figures | None, Comparison]:
        async with connect(seeds) as database:
            replayer = Replayer(database, database.table(table), in_flight=in_flight)
            written = None
            if not verify_only:
                with progress_bar("writing carts") as progress:
                    written = await replayer.write(invoices, progress)
            with progress_bar("reading back") as progress:
                return written, await replayer.compare(invoices, progress)

    written, comparison = uvloop.run(replayed())
    if as_json:
        facts: dict[str, object] = {**comparison._asdict(), "exact": comparison.exact}
        if written:
            facts |= {"lines_per_s": round(written.ops_per_s, 1), "update": written.as_json()}
        _print_json(facts)
    else:
        console = report.console()
        if written:
            report.show_figures(console, {"update": written})
        report.show_comparison(console, comparison)
    raise typer.Exit(0 if comparison.exact else 1)


@app.command()
def compare(
    rounds: Annotated[int, typer.Option(min=1, help="How often each cell is measured.")] = 3,
    seconds: Annotated[float, typer.Option(min=0.1, help="Of each measurement.")] = 10,
    settle: Annotated[float, typer.Option(min=0, help="Seconds of rest before each.")] = 1,
    keys: Annotated[
        int,
        typer.Option(min=256, help="1000000: what that many keys cost, instead of the ratios."),
    ] = 20_000,
    value_bytes: ValueBytes = 1024,
    kept: Annotated[
        Path | None,
        typer.Option("--history", dir_okay=False, help="Append the ratios to this file."),
    ] = None,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure a fresh cluster beside the bare yardstick, in turn; what `make bench` runs."""
    if kept and keys > scale.Plan().few_keys:
        raise typer.BadParameter("is for the ratios", param_hint="--history")
    facts, console = machine_facts(), report.console(stderr=as_json)
    if keys > scale.Plan().few_keys:
        plan = scale.Plan(keys=keys, value_bytes=value_bytes, rounds=rounds, seconds=seconds)
        result = _compare_sizes(plan, directory, console)
    else:
        times = comparing.Plan(rounds, seconds, settle)
        result = _compare_sides(times, keys, value_bytes, directory, console)
    facts["load_average_after"] = load_average()
    report.show_facts(console, facts)
    told = {"machine": facts, **result}
    if kept:
        append_run(kept, told)
    if as_json:
        _print_json(told)


@app.command()
def batches(
    rounds: Annotated[int, typer.Option(min=1, help="How often each is measured.")] = 3,
    seconds: Annotated[float, typer.Option(min=0.1, help="Of each measurement.")] = 5,
    keys: Annotated[int, typer.Option(min=1000, help="Of each side.")] = 20_000,
    value_bytes: ValueBytes = 1024,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure batches of 100, 8 in flight, beside single operations, 64 in flight."""
    facts, console = machine_facts(), report.console(stderr=as_json)

    async def measured() -> batching.Rounds:
        async with (
            Cluster(directory) as one,
            Cluster(directory) as other,
            connect(one.seeds) as of_singles,
            connect(other.seeds) as of_batches,
        ):
            alone = Load(of_singles.table("cart", codec=RAW), keys, value_bytes)
            together = batching.BatchLoad(of_batches.table("cart", codec=RAW), keys, value_bytes)
            await alone.fill()
            await together.fill()
            plan = batching.Plan(rounds, seconds)
            return await batching.measure_rounds(alone, together, plan, steps())

    found = uvloop.run(measured())
    made = batching.checks(found)
    report.show_checks(console, made)
    facts["load_average_after"] = load_average()
    report.show_facts(console, facts)
    if as_json:
        _print_json({"machine": facts, **batching.as_json(found)})
    raise typer.Exit(0 if all(check.holds for check in made) else 1)


@app.command()
def behind(
    keys: Annotated[int, typer.Option(min=1000, help="Written while one node is dead.")] = 100_000,
    value_bytes: ValueBytes = 512,
    rate: Annotated[float, typer.Option(min=1, help="Operations a second meanwhile.")] = 300,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Let a node of three return far behind, and watch it catch up by itself."""
    facts, console = machine_facts(), report.console(stderr=as_json)
    plan = catching_up.Plan(keys=keys, value_bytes=value_bytes, rate=rate)
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as place:
        found = uvloop.run(catching_up.measure(Path(place), plan, steps()))
    made = catching_up.checks(found, plan)
    report.show_checks(console, made)
    report.show_figures(console, {"before": found.calm, "meanwhile": found.meanwhile})
    facts["load_average_after"] = load_average()
    report.show_facts(console, facts)
    if as_json:
        _print_json({"machine": facts, **catching_up.as_json(found, made)})
    raise typer.Exit(0 if all(check.holds for check in made) else 1)


@app.command()
def strong(
    rounds: Annotated[int, typer.Option(min=1, help="How often each cell is measured.")] = 3,
    seconds: Annotated[float, typer.Option(min=0.1, help="Of each measurement.")] = 10,
    value_bytes: ValueBytes = 1024,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure strong tables beside others on a fresh cluster, and 32 writers of one item."""

    async def measured() -> strong_tables.Cells:
        async with Cluster(directory) as cluster, connect(cluster.seeds, codec=RAW) as database:
            load = Load(database.table("cart"), strong_tables.KEYS, value_bytes)
            ledger, plan = database.strong("ledger"), strong_tables.Plan(rounds, seconds)
            async with Anyone(cluster.seeds, database.view().table("ledger").id) as anyone:
                return await strong_tables.measure(load, ledger, anyone, value_bytes, plan, steps())

    cells, facts = uvloop.run(measured()), machine_facts()
    if as_json:
        _print_json({"machine": facts, **cells.as_json()})
        return
    console = report.console()
    report.show_figures(console, {name: each[-1] for name, each in cells.figures.items()})
    for name, other in (("strong put", "put"), ("scattered put", "put"), ("strong get", "get")):
        console.print(f"{name}s: {cells.ratio(name, other):.2f} × the others'")
    report.show_facts(console, facts)


@app.command()
def yardstick(
    concurrency: Annotated[str, typer.Option(help="Numbers, separated by commas.")] = "1,64,256",
    seconds: Annotated[float, typer.Option(min=0.1, help="Of each measurement.")] = 10,
    keys: Annotated[int, typer.Option(min=1, help="Different keys.")] = 20_000,
    value_bytes: ValueBytes = 1024,
    fdatasync: Annotated[bool, typer.Option(help="Whether puts are durable.")] = True,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Measure the bare yardstick alone: about what CPython allows on this machine."""
    try:
        cells = [Cell(what, int(each)) for each in concurrency.split(",") for what in WORKLOADS]
    except ValueError:
        raise typer.BadParameter("numbers, please", param_hint="--concurrency") from None
    bare = Yardstick(keys=keys, value_bytes=value_bytes, fdatasync=fdatasync, directory=directory)

    async def measured() -> dict[str, Figures]:
        found = {}
        async with bare:
            for what, workers in cells:
                with progress_bar(f"{what} × {workers}") as progress:
                    found[f"{what} × {workers}"] = await bare.measure(
                        what, concurrency=workers, seconds=seconds, progress=progress
                    )
        return found

    figures = uvloop.run(measured())
    if as_json:
        _print_json({name: cell.as_json() for name, cell in figures.items()})
    else:
        report.show_figures(report.console(), figures)


@app.command()
def data(
    to: Annotated[Path, typer.Option(help="Where to put it.")] = DOWNLOADED,
    source: Annotated[
        str, typer.Option("--from", help="An address or a file: .zip, .xlsx or .csv.gz.")
    ] = retail_source.PUBLIC_URL,
) -> None:
    """Fetch the public invoice lines, convert them, and check them by their digest."""
    fetched = retail_source.fetch(to, source)
    typer.echo(f"{to}: {retail_source.ROWS} rows, {'fetched' if fetched else 'already there'}")


def _compare_sides(
    plan: comparing.Plan, keys: int, value_bytes: int, directory: Path | None, console: Console
) -> dict[str, object]:
    """The cluster beside the yardstick."""

    async def measured() -> comparing.Rounds:
        bare = Yardstick(keys=keys, value_bytes=value_bytes, directory=directory)
        async with (
            bare,
            Cluster(directory) as cluster,
            loads_over(cluster.seeds, keys, value_bytes) as loads,
        ):
            await bare.fill()
            await next(iter(loads.values())).fill()
            return await comparing.measure_rounds(bare, loads, plan, steps())

    rounds = uvloop.run(measured())
    report.show_rows(console, comparing.rows(rounds))
    return comparing.as_json(rounds)


def _compare_sizes(plan: scale.Plan, directory: Path | None, console: Console) -> dict[str, object]:
    """Many keys beside few."""

    async def measured() -> scale.Scale:
        async with (
            Cluster(directory) as small,
            Cluster(directory) as large,
            loads_over(small.seeds, plan.few_keys, plan.value_bytes) as few,
            loads_over(large.seeds, plan.keys, plan.value_bytes) as many,
        ):
            return await scale.measure_scale(few, many, large, plan, steps())

    found = uvloop.run(measured())
    report.show_checks(console, scale.checks(found))
    return scale.as_json(found)


def _print_json(value: Mapping[str, Any]) -> None:
    typer.echo(json.dumps(value))
