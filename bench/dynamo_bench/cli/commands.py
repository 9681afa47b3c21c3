"""The `dynamo-bench` application and its smaller commands."""

import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer
import uvloop
from rich.console import Console

from dynamo.toolkit.terminal.help import group_commands, show_full_help
from dynamo_bench.chaos.command import chaos
from dynamo_bench.chaos.dynamodb.command import chaos_dynamodb
from dynamo_bench.chaos.lifecycle.command import lifecycle
from dynamo_bench.chaos.regions.command import chaos_regions
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import Cluster
from dynamo_bench.harness.connection import open_loads
from dynamo_bench.harness.load import Load, Workload
from dynamo_bench.harness.machine import load_average, machine_facts
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.options import (
    LOCAL_SEED,
    Directory,
    Json,
    Release,
    Rounds,
    Seconds,
    Seeds,
    ValueBytes,
    is_given,
    refuse_options,
)
from dynamo_bench.harness.progress import create_step_logger, progress_bar
from dynamo_bench.harness.random_coordinator import RandomCoordinator
from dynamo_bench.harness.releases import RELEASE, THIS, build_release_table, measure_versions
from dynamo_bench.harness.retail import dataset
from dynamo_bench.harness.rounds import compute_median_ratios
from dynamo_bench.harness.scratch import InPlace, run_interruptibly
from dynamo_bench.performance.baseline import compare as compare_suite
from dynamo_bench.performance.baseline.cluster import BaselineCluster
from dynamo_bench.performance.baseline.history import append_run
from dynamo_bench.performance.baseline.report import show_rows
from dynamo_bench.performance.baseline.targets import WORKLOADS, BenchCase
from dynamo_bench.performance.other_stores.command import peers
from dynamo_bench.performance.paper.command import paper
from dynamo_bench.performance.retail import download
from dynamo_bench.performance.retail.command import retail
from dynamo_bench.performance.retail.expiry.drill import run_expiry_drill
from dynamo_bench.performance.retail.ownership import choose_tables, holds_only_replays
from dynamo_bench.performance.retail.regions import show_regional_replay
from dynamo_bench.performance.retail.replay import CartComparison, Replayer, show_comparison
from dynamo_bench.performance.suites import batches as batches_suite
from dynamo_bench.performance.suites import (
    bulk_jobs,
    catch_up,
    contention,
    hinted_catch_up,
    light_load,
    paced_jobs,
    release_load,
    scale,
    strong_catch_up,
)
from dynamo_bench.performance.suites import cpu as cpu_suite
from dynamo_bench.performance.suites import strong as strong_suite
from dynamo_bench.performance.suites.dynamodb.commands import dynamodb, dynamodb_retail
from dynamo_bench.performance.suites.growth.command import growth
from dynamo_bench.performance.suites.grpc.command import grpc
from dynamo_bench.performance.suites.large.command import cold, large
from dynamo_bench.performance.suites.recovery import recovery
from dynamo_bench.performance.suites.security import security
from dynamo_bench.performance.suites.service_level.limit import show_limit
from dynamo_bench.performance.suites.service_level.report import show_service_level
from dynamo_bench.performance.suites.service_level.run import Plan
from dynamo_bench.performance.suites.space import space
from dynamo_bench.performance.suites.sync_client import sync_client
from dynamo_bench.performance.suites.tables.commands import ranges, table_changes
from dynamo_bench.performance.suites.transactions.command import transactions
from dynamo_bench.shop.carts import CartWorkload, open_cart_load
from dynamo_bench.shop.command import boutique, chaos_shop, shoppers
from dynamo_bench.shop.gameday.command import gameday
from dynamo_bench.shop.search import search
from dynamo_bench.shop.year.command import shop_year
from dynamo_bench.shop.zones.command import shop_growth
from dynamo_bench.tuning.command import tune
from dynamo_bench.tuning.pbs.command import predict
from dynamo_bench.tuning.reports.command import history, report
from dynamo_bench.tuning.sweep.command import sweep
from dynamo_bench.tuning.workloads.command import run
from dynamo_client import RAW, connect

SECTIONS = {
    "Choose N, R and W": ("tune", "predict", "run", "sweep", "report"),
    "Compare with other stores": ("peers",),
}
PROJECT_SECTIONS = {
    "Test the project: the store": (
        "batches",
        "strong",
        "transactions",
        "ranges",
        "table-changes",
        "growth",
        "space",
        "security",
        "behind",
        "paper",
    ),
    "Test the project: large data": ("cold", "large", "recovery"),
    "Test the project: comparisons": (
        "compare",
        "yardstick",
        "history",
        "grpc",
        "sync",
        "dynamodb",
    ),
    "Test the project: the shop": ("shop", "shoppers", "shop-growth", "boutique", "search"),
    "Test the project: faults": (
        "chaos",
        "chaos-dynamodb",
        "chaos-regions",
        "chaos-shop",
        "lifecycle",
        "gameday",
    ),
    "Test the project: real invoices": ("data", "replay", "retail", "dynamodb-retail", "shop-year"),
}

app = typer.Typer(
    cls=group_commands(SECTIONS | PROJECT_SECTIONS, folded=PROJECT_SECTIONS),
    name="dynamo-bench",
    help="Tune and benchmark your cluster. Start with `dynamo-bench tune --seeds HOST:PORT --table "
    "NAME`.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)

app.command()(chaos)
app.command()(chaos_dynamodb)
app.command()(chaos_regions)
app.command()(lifecycle)
app.command()(retail)
app.command()(history)
app.command()(grpc)
app.command()(dynamodb)
app.command()(dynamodb_retail)
app.command()(cold)
app.command()(large)
app.command()(security)
app.command()(growth)
app.command()(ranges)
app.command()(transactions)
app.command()(table_changes)
app.command()(space)
app.command()(recovery)
app.command("sync")(sync_client)
app.command()(paper)
app.command()(report)
app.command()(peers)
app.command()(predict)
app.command("shop-year")(shop_year)
app.command()(chaos_shop)
app.command()(gameday)
app.command()(shoppers)
app.command()(shop_growth)
app.command()(search)
app.command()(boutique)
app.command()(run)
app.command()(sweep)
app.command()(tune)

DOWNLOADED = Path("build/online_retail.csv.gz")


@app.callback()
def accept_options(
    help_all: Annotated[
        bool,
        typer.Option(
            "--help-all",
            is_eager=True,
            callback=show_full_help,
            help="Also list the commands that test dynamo-kv itself.",
        ),
    ] = False,
) -> None:
    """Declare the options that precede a command."""


@app.command()
def shop(
    workload: Annotated[
        CartWorkload, typer.Option(help="With hot, all workers add to one cart.")
    ] = "add",
    address: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Where `dynamo-shop serve` listens.")
    ] = "127.0.0.1:7900",
    concurrency: Annotated[int, typer.Option(min=1, help="Calls in flight.")] = 64,
    duration: Annotated[float, typer.Option(min=0.1, help="Seconds to measure.")] = 10,
    as_json: Json = False,
) -> None:
    """Benchmark the cart service of a running shop over gRPC.

    It uses new carts with random ids, and erases them afterwards.
    """

    async def measure() -> LatencyStats:
        async with open_cart_load(address) as load:
            with progress_bar(workload) as progress:
                return await load.measure(
                    workload, concurrency=concurrency, seconds=duration, progress=progress
                )

    stats = run_interruptibly(measure())
    if as_json:
        output.print_json({**stats.as_json(), "workload": workload, "concurrency": concurrency})
    else:
        output.show_stats(output.create_console(), {f"{workload} × {concurrency}": stats})


@app.command()
def replay(
    context: typer.Context,
    file: Annotated[Path, typer.Argument(exists=True, dir_okay=False, help="Retail CSV or XLSX.")],
    seeds: Seeds = LOCAL_SEED,
    table: Annotated[str, typer.Option(help="Table whose settings to use.")] = "cart",
    lines: Annotated[int | None, typer.Option(min=1, help="Read at most this many lines.")] = None,
    in_flight: Annotated[int, typer.Option(min=1, help="Invoices at a time.")] = 64,
    verify_only: Annotated[
        bool, typer.Option("--verify-only", help="Verify an earlier replay without writing.")
    ] = False,
    regions: Annotated[
        bool,
        typer.Option(
            "--regions",
            help="Start three regions as `chaos-regions` does, write from all of them, and cut "
            "one off meanwhile.",
        ),
    ] = False,
    as_json: Json = False,
    in_place: InPlace = False,
    expiry: Annotated[
        bool,
        typer.Option(
            "--expiry",
            help="Start three nodes, write carts and sessions that expire, and revert one node's "
            "disk half way. Every store must end empty.",
        ),
    ] = False,
) -> None:
    """Replay invoices as carts and verify that no line is lost or duplicated.

    It writes to a scratch table, which is kept for a day so that --verify-only can check it. The
    scratch table is not kept if the real table holds other items.
    """
    if regions:
        unused = ("seeds", "verify_only", "in_place")
        refuse_options(context, unused, "--regions starts its own cluster; omit this option")
    if expiry:
        others = ("seeds", "table", "verify_only", "in_place", "regions")
        refuse_options(context, others, "--expiry starts its own cluster; omit this option")
    invoices = dataset.group_invoices(dataset.read_rows(file, lines))
    if expiry:
        run_expiry_drill(invoices, in_flight, as_json)
    if regions:
        raise typer.Exit(0 if show_regional_replay(file, lines, in_flight, as_json) else 1)

    async def run_replay() -> tuple[LatencyStats | None, CartComparison]:
        async with (
            connect(seeds) as db,
            choose_tables(
                db,
                "replay",
                [table],
                is_unused=lambda: holds_only_replays(db.table(table)),
                in_place=in_place,
                verify_only=verify_only,
            ) as (name,),
        ):
            replayer = Replayer(db, db.table(name), in_flight=in_flight)
            written = None
            if not verify_only:
                with progress_bar("writing carts") as progress:
                    written = await replayer.write(invoices, progress)
            with progress_bar("reading back") as progress:
                return written, await replayer.compare(invoices, progress)

    written, comparison = run_interruptibly(run_replay())
    if as_json:
        facts: dict[str, object] = {**comparison._asdict(), "exact": comparison.exact}
        if written:
            facts |= {"lines_per_s": round(written.ops_per_s, 1), "update": written.as_json()}
        output.print_json(facts)
    else:
        console = output.create_console()
        if written:
            output.show_stats(console, {"update": written})
        show_comparison(console, comparison)
    raise typer.Exit(0 if comparison.exact else 1)


@app.command()
def compare(
    context: typer.Context,
    rounds: Rounds = 3,
    seconds: Seconds = 10,
    settle: Annotated[
        float, typer.Option(min=0, help="Seconds to pause between measurements.")
    ] = 1,
    keys: Annotated[
        int,
        typer.Option(min=256, help="Number of keys. Above 20000, compare with 20000 keys instead."),
    ] = 20_000,
    value_bytes: ValueBytes = 1024,
    history_file: Annotated[
        Path | None,
        typer.Option("--history", dir_okay=False, help="Append the ratios to this file."),
    ] = None,
    directory: Directory = None,
    as_json: Json = False,
    release: Release = None,
    light: Annotated[
        bool,
        typer.Option(
            "--light",
            help="With --release, compare the CPU time of four nodes at 500 requests a second and "
            "idle.",
        ),
    ] = False,
) -> None:
    """Compare a fresh cluster with the minimal baseline store.

    With --release, compare its puts and gets with that release's instead.
    """
    if light and not release:
        raise typer.BadParameter("needs --release", param_hint="--light")
    if release:
        refuse_options(context, ("settle", "keys", "history_file"), "does not apply to --release")
        if light:
            _compare_light_load(release, rounds, seconds, value_bytes, directory, as_json)
            return
        cases = release_load.CASES
        _compare_with_release(release, cases, rounds, seconds, value_bytes, directory, as_json)
        return
    if history_file and keys > scale.ScalePlan().few_keys:
        raise typer.BadParameter(
            "records baseline ratios only; lower --keys", param_hint="--history"
        )
    facts, console = machine_facts(), output.create_console(stderr=as_json)
    if keys > scale.ScalePlan().few_keys:
        plan = scale.ScalePlan(keys=keys, value_bytes=value_bytes, rounds=rounds, seconds=seconds)
        result = _compare_sizes(plan, directory, console)
    else:
        compare_plan = compare_suite.ComparePlan(rounds, seconds, settle)
        result = _compare_with_baseline(compare_plan, keys, value_bytes, directory, console)
    facts["load_average_after"] = load_average()
    output.show_facts(console, facts)
    document = {"machine": facts, **result}
    if history_file:
        append_run(history_file, document)
    if as_json:
        output.print_json(document)


@app.command()
def batches(
    rounds: Rounds = 3,
    seconds: Seconds = 5,
    keys: Annotated[int, typer.Option(min=1000, help="Keys in each cluster.")] = 20_000,
    value_bytes: ValueBytes = 1024,
    directory: Directory = None,
    as_json: Json = False,
    beside: Annotated[
        bool,
        typer.Option(
            "--beside",
            help="Instead, measure batches of 500 beside 200 other requests a second.",
        ),
    ] = False,
) -> None:
    """Compare batches (100 items, 8 in flight) with single operations (64 in flight)."""
    facts, console = machine_facts(), output.create_console(stderr=as_json)
    if beside:
        plan, log = batches_suite.BatchPlan(rounds, seconds), create_step_logger()
        bulk = uvloop.run(bulk_jobs.measure_rounds(directory, plan, keys, value_bytes, log))
        checks = bulk_jobs.build_checks(bulk)
        output.show_checks(console, checks)
        output.show_result(as_json, bulk_jobs.as_json(bulk), bulk_jobs.build_table(bulk))
        raise typer.Exit(0 if all(check.holds for check in checks) else 1)

    async def measure() -> batches_suite.Rounds:
        async with (
            Cluster(directory) as one,
            Cluster(directory) as other,
            connect(one.seeds) as single_db,
            connect(other.seeds) as batch_db,
        ):
            single_load = Load(single_db.table("cart", codec=RAW), keys, value_bytes)
            batch_load = batches_suite.BatchLoad(
                batch_db.table("cart", codec=RAW), keys, value_bytes
            )
            await single_load.fill()
            await batch_load.fill()
            plan = batches_suite.BatchPlan(rounds, seconds)
            return await batches_suite.measure_rounds(
                single_load, batch_load, plan, create_step_logger()
            )

    results = uvloop.run(measure())
    checks = batches_suite.build_checks(results)
    output.show_checks(console, checks)
    facts["load_average_after"] = load_average()
    output.show_facts(console, facts)
    if as_json:
        output.print_json({"machine": facts, **batches_suite.as_json(results)})
    raise typer.Exit(0 if all(check.holds for check in checks) else 1)


@app.command()
def behind(
    context: typer.Context,
    keys: Annotated[
        int, typer.Option(min=1000, help="Keys written while the node is down.")
    ] = 100_000,
    value_bytes: ValueBytes = 512,
    rate: Annotated[
        float, typer.Option(min=1, help="Operations per second during catch-up.")
    ] = 300,
    directory: Directory = None,
    as_json: Json = False,
    is_strong: Annotated[
        bool,
        typer.Option(
            "--strong",
            help="Compare a strong table with an lww table, and measure an idle comparison.",
        ),
    ] = False,
    has_hints: Annotated[
        bool,
        typer.Option(
            "--hints",
            help="Instead, measure the traffic and the CPU time of a return to five nodes, which "
            "hold hints for it.",
        ),
    ] = False,
    job: Annotated[
        paced_jobs.Job | None,
        typer.Option(
            help="Instead, time this background job on idle nodes, and beside a tenth of the peak "
            "load. Without --keys, it gets work for several seconds."
        ),
    ] = None,
    has_only_gets: Annotated[
        bool, typer.Option("--only-gets", help="Leave the puts out of the load beside --job.")
    ] = False,
    has_events: Annotated[
        bool,
        typer.Option(
            "--events",
            help="Instead, send a steady load to four nodes through a backup, an export, an "
            "outage, a lost disk and a join. Exit with 1 if a request fails, or if an event's "
            "median p99.9 exceeds 150 ms. The defaults are then --keys 200000 --value-bytes 1024 "
            "--rate 500.",
        ),
    ] = False,
    runs: Annotated[int, typer.Option(min=1, help="Runs of --events, each on new nodes.")] = 3,
    seconds: Annotated[
        float, typer.Option(min=1, help="Length of the quiet period and the outage in --events.")
    ] = 20,
    finds_limit: Annotated[
        bool,
        typer.Option(
            "--find-limit",
            help="Repeat --events at rates that rise from --rate by an eighth, until a request "
            "fails or a p99.9 exceeds 300 ms. Exit with 1 if that happens at --rate.",
        ),
    ] = False,
    release: Release = None,
) -> None:
    """Measure how a node catches up after missing many writes, or the latency during events."""
    if has_hints:
        others = ("rate", "is_strong", "job", "has_events")
        refuse_options(context, others, "does not apply to --hints")
    elif not finds_limit:
        refuse_options(context, ("release",), "needs --find-limit or --hints")
    if has_events:
        refuse_options(context, ("job", "is_strong", "has_only_gets"), "does not apply to --events")
        given = {name: context.params[name] for name in Plan._fields if is_given(context, name)}
        if finds_limit:
            holds = show_limit(Plan(**given), runs, release, directory, as_json)
        else:
            holds = show_service_level(Plan(**given), runs, directory, as_json)
        raise typer.Exit(0 if holds else 1)
    refuse_options(context, ("runs", "seconds", "finds_limit"), "needs --events")
    if job:
        refuse_options(context, ("rate", "is_strong"), "does not apply to --job")
    else:
        refuse_options(context, ("has_only_gets",), "needs --job")
    facts, console = machine_facts(), output.create_console(stderr=as_json)
    plan = catch_up.CatchUpPlan(keys=keys, value_bytes=value_bytes, rate=rate)
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as scratch:
        if job:
            workload: Workload = "get" if has_only_gets else "mixed"
            log = create_step_logger()
            sizes = {
                each: keys if is_given(context, "keys") else paced_jobs.KEYS[each]
                for each in job.expand()
            }
            jobs = uvloop.run(paced_jobs.measure_each(Path(scratch), sizes, workload, plan, log))
            checks, document, stats = paced_jobs.summarize(jobs)
            for name, each in jobs.items():
                console.print(f"{name}: {each.idle_s:.1f} s idle, {each.loaded_s:.1f} s under load")
        elif has_hints:
            log = create_step_logger()
            costs = uvloop.run(hinted_catch_up.measure(Path(scratch), plan, release, log))
            checks, stats = hinted_catch_up.build_checks(costs), {}
            figures = {version: cost._asdict() for version, cost in costs.items()}
            document = {"costs": figures, "checks": [check._asdict() for check in checks]}
            for version, cost in costs.items():
                console.print(f"{version}: {cost.describe()}")
        elif is_strong:
            strong = uvloop.run(strong_catch_up.measure(Path(scratch), plan, create_step_logger()))
            checks = strong_catch_up.build_checks(strong, plan)
            document = {**strong.as_json(), "checks": [check._asdict() for check in checks]}
            stats = {"before": strong.before, "meanwhile": strong.during}
            console.print(*strong.describe(), sep="\n")
        else:
            results = uvloop.run(catch_up.measure(Path(scratch), plan, create_step_logger()))
            checks = catch_up.build_checks(results, plan)
            document = catch_up.as_json(results, checks)
            stats = {"before": results.before, "meanwhile": results.during}
    output.show_checks(console, checks)
    if stats:
        output.show_stats(console, stats)
    facts["load_average_after"] = load_average()
    output.show_facts(console, facts)
    if as_json:
        output.print_json({"machine": facts, **document})
    raise typer.Exit(0 if all(check.holds for check in checks) else 1)


@app.command()
def strong(
    rounds: Rounds = 3,
    seconds: Seconds = 10,
    value_bytes: ValueBytes = 1024,
    directory: Directory = None,
    as_json: Json = False,
    release: Release = None,
    cpu: Annotated[
        bool,
        typer.Option(
            "--cpu",
            help="Instead, compare the CPU time per item of strong and transactional tables with "
            "that of an lww table.",
        ),
    ] = False,
    contenders: Annotated[
        int | None,
        typer.Option(
            min=2,
            max=256,
            help="Instead, compare one blocking process with this many, in update, lock and "
            "transact on one item.",
        ),
    ] = None,
) -> None:
    """Compare strong tables with sibling tables, and measure a contended key.

    With --release, compare only strong puts, with that release's.
    """
    if contenders:
        if cpu or release or value_bytes != 1024:
            problem = "cannot be combined with --cpu, --release or --value-bytes"
            raise typer.BadParameter(problem, param_hint="--contenders")
        contended = uvloop.run(contention.measure(contenders, rounds, seconds, directory))
        report = {"processes": contenders, "cases": [row._asdict() for row in contended]}
        output.show_result(as_json, report, contention.build_table(contended, contenders))
        return
    if cpu:
        if release:
            raise typer.BadParameter("cannot be combined with --cpu", param_hint="--release")
        costs = uvloop.run(cpu_suite.measure(rounds, seconds, value_bytes, directory))
        rows = cpu_suite.summarize(costs)
        output.show_result(as_json, {"costs": rows}, cpu_suite.build_table(rows))
        return
    if release:
        puts = release_load.STRONG_PUTS
        _compare_with_release(release, puts, rounds, seconds, value_bytes, directory, as_json)
        return

    async def measure() -> strong_suite.StrongResults:
        async with Cluster(directory) as cluster, connect(cluster.seeds, codec=RAW) as database:
            load = Load(database.table("cart"), strong_suite.KEYS, value_bytes)
            ledger, plan = database.strong("ledger"), strong_suite.StrongPlan(rounds, seconds)
            async with RandomCoordinator(
                cluster.seeds, database.view().table("ledger").id
            ) as balancer:
                return await strong_suite.measure(
                    load, ledger, balancer, value_bytes, plan, create_step_logger()
                )

    cases = uvloop.run(measure())
    table = output.build_stats_table({name: each[-1] for name, each in cases.stats.items()})
    ratios = [
        f"{name}s: {cases.ratio(name, other):.2f} × the rate of a sibling table"
        for name, other in (("strong put", "put"), ("scattered put", "put"), ("strong get", "get"))
    ]
    output.show_result(as_json, cases.as_json(), table, *ratios)


@app.command()
def yardstick(
    concurrency: Annotated[
        str, typer.Option(help="Operations in flight, comma-separated.")
    ] = "1,64,256",
    seconds: Seconds = 10,
    keys: Annotated[int, typer.Option(min=1, help="Number of keys.")] = 20_000,
    value_bytes: ValueBytes = 1024,
    fdatasync: Annotated[bool, typer.Option(help="Whether puts are durable.")] = True,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Benchmark the minimal baseline store alone."""
    try:
        cases = [
            BenchCase(workload, int(each))
            for each in concurrency.split(",")
            for workload in WORKLOADS
        ]
    except ValueError:
        raise typer.BadParameter(
            f"expected integers such as 1,64, got {concurrency!r}", param_hint="--concurrency"
        ) from None
    baseline = BaselineCluster(
        keys=keys, value_bytes=value_bytes, fdatasync=fdatasync, directory=directory
    )

    async def measure() -> dict[str, LatencyStats]:
        results = {}
        async with baseline:
            for workload, workers in cases:
                with progress_bar(f"{workload} × {workers}") as progress:
                    results[f"{workload} × {workers}"] = await baseline.measure(
                        workload, concurrency=workers, seconds=seconds, progress=progress
                    )
        return results

    stats = uvloop.run(measure())
    if as_json:
        output.print_json({name: measured.as_json() for name, measured in stats.items()})
    else:
        output.show_stats(output.create_console(), stats)


@app.command()
def data(
    to: Annotated[Path, typer.Option(help="Output file.")] = DOWNLOADED,
    source: Annotated[
        str, typer.Option("--from", help="URL or file: .zip, .xlsx or .csv.gz.")
    ] = download.PUBLIC_URL,
) -> None:
    """Download the Online Retail data set, convert it and verify its checksum."""
    fetched = download.fetch(to, source)
    typer.echo(f"{to}: {download.ROWS} rows, {'fetched' if fetched else 'already there'}")


def _compare_with_baseline(
    plan: compare_suite.ComparePlan,
    keys: int,
    value_bytes: int,
    directory: Path | None,
    console: Console,
) -> dict[str, object]:

    async def measure() -> compare_suite.Rounds:
        baseline = BaselineCluster(keys=keys, value_bytes=value_bytes, directory=directory)
        async with (
            baseline,
            Cluster(directory) as cluster,
            open_loads(cluster.seeds, keys, value_bytes) as loads,
        ):
            await baseline.fill()
            await next(iter(loads.values())).fill()
            return await compare_suite.measure_rounds(baseline, loads, plan, create_step_logger())

    rounds = uvloop.run(measure())
    show_rows(console, compare_suite.build_rows(rounds))
    return compare_suite.as_json(rounds)


def _compare_with_release(
    release: str,
    cases: Sequence[str],
    rounds: int,
    seconds: float,
    value_bytes: int,
    directory: Path | None,
    as_json: bool,
) -> None:
    module = release_load.MODULE
    costs = uvloop.run(
        measure_versions(module, cases, release, rounds, seconds, value_bytes, directory)
    )
    ratios = {
        case: compute_median_ratios(costs[case, THIS], costs[case, RELEASE]) for case in cases
    }
    document = {"release": release, "release_ratios": ratios}
    output.show_result(as_json, document, build_release_table(release, ratios))


def _compare_light_load(
    release: str,
    rounds: int,
    seconds: float,
    value_bytes: int,
    directory: Path | None,
    as_json: bool,
) -> None:
    module, cases, create = light_load.MODULE, [*light_load.RATES], light_load.create_cluster
    costs = uvloop.run(
        measure_versions(module, cases, release, rounds, seconds, value_bytes, directory, create)
    )
    rows = {case: light_load.summarize(costs[case, THIS], costs[case, RELEASE]) for case in cases}
    document = {"release": release, "light_load": rows}
    output.show_result(as_json, document, light_load.build_table(release, rows))


def _compare_sizes(
    plan: scale.ScalePlan, directory: Path | None, console: Console
) -> dict[str, object]:

    async def measure() -> scale.ScaleResult:
        async with (
            Cluster(directory) as small,
            Cluster(directory) as large,
            open_loads(small.seeds, plan.few_keys, plan.value_bytes) as few,
            open_loads(large.seeds, plan.keys, plan.value_bytes) as many,
        ):
            return await scale.measure_scale(few, many, large, plan, create_step_logger())

    results = uvloop.run(measure())
    output.show_checks(console, scale.build_checks(results))
    return scale.as_json(results)
