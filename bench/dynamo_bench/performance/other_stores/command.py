"""The `peers` command."""

import sys
import tempfile
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
import uvloop
from rich.text import Text

from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.machine import load_average, machine_facts
from dynamo_bench.harness.options import (
    Directory,
    Json,
    Release,
    Rounds,
    Seconds,
    ValueBytes,
    is_given,
    parse_choices,
    refuse_options,
)
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.releases import open_release
from dynamo_bench.harness.scratch import run_interruptibly
from dynamo_bench.harness.workloads import Workload

if TYPE_CHECKING:
    from dynamo_bench.performance.other_stores.adapter import AdapterOptions, StoreAdapter
    from dynamo_bench.performance.other_stores.comparison import StoreComparisonPlan, StoreResults
    from dynamo_bench.performance.other_stores.failover.comparison import FailoverPlan
    from dynamo_bench.performance.other_stores.steady import SteadyPlan
    from dynamo_bench.performance.other_stores.warm_up import WarmUp

NAMES = ("dynamo-kv", "redis", "etcd", "cassandra", "dynamodb")
FAULT_S = 7.0
"""Longer than the deadline of a write, so that retries alone cannot hide a fault."""
OUTAGE_KEYS = 1000
ALL = ",".join(NAMES)
WORKLOADS: tuple[Workload, ...] = ("put", "get", "mixed", "ycsb-a", "ycsb-b", "ycsb-c")
"""Read and overwrite workloads only, which mean the same in every store."""

Only = Annotated[
    str,
    typer.Option(
        metavar="NAME[,…]", help="Stores to compare; `strong` is a strong table of dynamo-kv."
    ),
]
Workloads = Annotated[str, typer.Option(metavar="NAME[,…]", help=f"Any of {', '.join(WORKLOADS)}.")]
Cassandra = Annotated[
    str | None, typer.Option(metavar="HOST[:PORT][,…]", help="A running Cassandra or ScyllaDB.")
]
CassandraHome = Annotated[
    Path | None,
    typer.Option(
        exists=True,
        file_okay=False,
        help="Start three Cassandra 5 nodes from this installation or directory of jars.",
    ),
]
DynamoDB = Annotated[
    str | None, typer.Option(metavar="URL", help="A DynamoDB-compatible endpoint.")
]
Page = Annotated[
    Path | None,
    typer.Option(
        dir_okay=False, help="Also write the tables to their section of this Markdown file."
    ),
]
Rate = Annotated[
    int | None,
    typer.Option(min=1, help="Offer this many operations per second instead of saturating."),
]


def peers(
    context: typer.Context,
    only: Only = ALL,
    workloads: Workloads = "put,get,ycsb-a",
    rounds: Rounds = 3,
    seconds: Seconds = 10,
    concurrency: Annotated[int, typer.Option(min=1, help="Single calls in flight.")] = 64,
    keys: Annotated[int, typer.Option(min=1, help="Number of keys.")] = 20_000,
    value_bytes: ValueBytes = 1024,
    cassandra: Cassandra = None,
    dynamodb: DynamoDB = None,
    page: Page = None,
    directory: Directory = None,
    as_json: Json = False,
    cassandra_home: CassandraHome = None,
    rate: Rate = None,
    release: Release = None,
    library: Annotated[
        bool,
        typer.Option(
            "--library",
            help="Instead, compare the CPU time of importing the client with redis-py's, and of a "
            "test on a shared cluster with one on a reused moto server.",
        ),
    ] = False,
    failover: Annotated[
        bool,
        typer.Option(
            "--failover",
            help="Instead, count failed and lost writes while each store's most important server "
            "is killed, frozen or (as root) partitioned. Pauses are medians of the rounds. A "
            "fault lasts 7 seconds by default.",
        ),
    ] = False,
    warm_up: Annotated[
        float,
        typer.Option(
            min=1, help="Load Cassandra until its rate is steady, for at most this many seconds."
        ),
    ] = 600,
    outages: Annotated[
        bool,
        typer.Option(
            "--outages",
            help="Instead, count the reads and writes that succeed while one, two and three of "
            "five machines are down. It uses 1,000 keys by default.",
        ),
    ] = False,
) -> None:
    """Compare dynamo-kv with Redis, etcd, Cassandra or DynamoDB.

    --release adds an earlier dynamo-kv. With --rate, each store takes a steady load of gets and
    puts once with 5,000 keys and once with --keys; --workloads and --rounds do not apply.
    """
    from dynamo_bench.performance.other_stores.adapter import AdapterOptions
    from dynamo_bench.performance.other_stores.comparison import StoreComparisonPlan
    from dynamo_bench.performance.other_stores.failover.comparison import FailoverPlan
    from dynamo_bench.performance.other_stores.report import (
        build_json,
        build_tables,
        describe_method,
        write_section,
    )
    from dynamo_bench.performance.other_stores.steady import SteadyPlan

    if library:
        unused = context.params.keys() - {"library", "rounds", "directory", "as_json"}
        refuse_options(context, unused, "does not apply to --library")
        _compare_libraries(rounds, directory, as_json)
        return
    if outages:
        unused = context.params.keys() - {"outages", "only", "keys", "page", "directory", "as_json"}
        refuse_options(context, unused, "does not apply to --outages")
        chosen = only if is_given(context, "only") else None
        items = keys if is_given(context, "keys") else OUTAGE_KEYS
        raise typer.Exit(_compare_outages(chosen, items, page, directory, as_json))
    if failover:
        used = (
            "failover",
            "only",
            "rounds",
            "seconds",
            "value_bytes",
            "page",
            "directory",
            "as_json",
        )
        refuse_options(context, context.params.keys() - used, "does not apply to --failover")
        fault_s = seconds if is_given(context, "seconds") else FAULT_S
        faults = FailoverPlan(fault_s, value_bytes, rounds)
        chosen = only if is_given(context, "only") else None
        raise typer.Exit(_compare_failover(chosen, faults, page, directory, as_json))
    names, loads = (
        parse_choices(only, (*NAMES, "strong"), "--only"),
        parse_choices(workloads, WORKLOADS, "--workloads"),
    )
    if concurrency > keys:
        raise typer.BadParameter("must not exceed --keys", param_hint="--concurrency")
    if cassandra and cassandra_home:
        raise typer.BadParameter(
            "cannot be combined with --cassandra", param_hint="--cassandra-home"
        )
    if page and rate:
        raise typer.BadParameter("cannot be combined with --rate", param_hint="--page")
    if rate:
        refuse_options(context, ("warm_up",), "does not apply to --rate")
    if "cassandra" not in names or not (cassandra or cassandra_home):
        refuse_options(context, ("warm_up",), "applies to Cassandra, which is not compared")
    plan = StoreComparisonPlan(
        rounds, seconds, keys, value_bytes, concurrency, loads, warm_up_s_max=warm_up
    )
    facts = machine_facts()
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as scratch:
        options = AdapterOptions(Path(scratch), concurrency, cassandra, dynamodb, cassandra_home)
        if rate:
            steady = SteadyPlan(rate, seconds, keys, value_bytes)
            raise typer.Exit(_compare_steadily(names, options, steady, release, as_json))
        stores, absent, warm_ups, results = uvloop.run(_measure(names, options, plan, release))
    facts["load_average_after"] = load_average()
    tables = build_tables(results, stores, plan) if stores else []
    notes = [each.describe(name) for name, each in warm_ups.items()]
    if page and stores:
        method = "\n\n".join([describe_method(plan), *notes])
        write_section(page, "Speed", method, tables, absent, facts)
    console = output.create_console(stderr=as_json)
    for table in tables:
        console.print(table.for_terminal())
    for note in (*notes, *(f"not compared: {name}: {why}" for name, why in absent.items())):
        console.print(note, markup=False, soft_wrap=True)
    output.show_facts(console, facts)
    if as_json:
        settings = {peer.name: peer.settings for peer in stores}
        document = {"machine": facts, **build_json(results), "settings": settings, "absent": absent}
        document["warm_up"] = {name: each.as_json() for name, each in warm_ups.items()}
        output.print_json(document)
    raise typer.Exit(0 if stores else 1)


def _compare_libraries(rounds: int, directory: Path | None, as_json: bool) -> None:
    from dynamo_bench.performance.other_stores.library.costs import build_table, measure_costs

    costs = uvloop.run(measure_costs(rounds, directory))
    output.show_result(as_json, {"costs": [cost._asdict() for cost in costs]}, build_table(costs))


def _compare_failover(
    only: str | None, plan: "FailoverPlan", page: Path | None, directory: Path | None, as_json: bool
) -> int:
    """Show the results and return the exit code."""
    from dynamo_bench.performance.other_stores.failover import comparison, report
    from dynamo_bench.performance.other_stores.failover.stores import STORES
    from dynamo_bench.performance.other_stores.report import write_section

    names = [*STORES] if only is None else parse_choices(only, [*STORES], "--only")
    facts, log = machine_facts(), create_step_logger()
    results, absent = run_interruptibly(comparison.compare_failover(names, plan, directory, log))
    combined = report.combine_rounds(results)
    tables = report.build_tables(combined) if results else []
    if page and results:
        write_section(page, "Failover", report.describe_method(plan), tables, absent, facts)
    document = {
        "machine": facts,
        "failover": report.build_json(results),
        "combined": report.build_json(combined),
        "absent": absent,
    }
    notes = [Text(f"not compared: {name}: {reason}") for name, reason in absent.items()]
    output.show_result(as_json, document, *(each.for_terminal() for each in tables), *notes)
    return 0 if results else 1


def _compare_outages(
    only: str | None, keys: int, page: Path | None, directory: Path | None, as_json: bool
) -> int:
    """Show the results and return the exit code."""
    from dynamo_bench.performance.other_stores.outages import comparison, report
    from dynamo_bench.performance.other_stores.outages.stores import STORES
    from dynamo_bench.performance.other_stores.report import write_section

    names = [*STORES] if only is None else parse_choices(only, [*STORES], "--only")
    facts = machine_facts()
    log = create_step_logger()
    results, absent = run_interruptibly(comparison.compare_outages(names, keys, directory, log))
    tables = report.build_tables(results) if results else []
    if page and results:
        write_section(page, "Outages", report.describe_method(keys), tables, absent, facts)
    document = {"machine": facts, "outages": report.build_json(results), "absent": absent}
    notes = [Text(f"not compared: {name}: {reason}") for name, reason in absent.items()]
    output.show_result(as_json, document, *(each.for_terminal() for each in tables), *notes)
    return 0 if results else 1


def _compare_steadily(
    names: list[str],
    options: "AdapterOptions",
    plan: "SteadyPlan",
    release: str | None,
    as_json: bool,
) -> int:
    """Show the results and return the exit code."""
    from dynamo_bench.performance.other_stores.steady import build_table, measure_stores

    if sys.platform != "linux":
        raise CannotMeasure("--rate reads the servers' usage from /proc, which needs Linux")
    stores = {name: (name, options) for name in names}
    with ExitStack() as stack:
        if release:
            python = stack.enter_context(open_release(release, options.directory))
            stores[f"dynamo-kv {release}"] = "dynamo-kv", options._replace(python=python)
        results, absent = uvloop.run(measure_stores(stores, plan, create_step_logger()))
    document = {**plan._asdict(), "results": [each._asdict() for each in results], "absent": absent}
    notes = [Text(f"not compared: {name}: {reason}") for name, reason in absent.items()]
    output.show_result(as_json, document, build_table(results, plan), *notes)
    return 0 if results else 1


async def _measure(
    names: "list[str]", options: "AdapterOptions", plan: "StoreComparisonPlan", release: str | None
) -> "tuple[list[StoreAdapter], dict[str, str], dict[str, WarmUp], StoreResults]":
    from dynamo_bench.performance.other_stores.comparison import compare, open_all, warm_up_all

    log = create_step_logger()
    async with AsyncExitStack() as stack:
        stores, absent = await open_all(stack, names, options, plan, log)
        if release:
            python = stack.enter_context(open_release(release, options.directory))
            name, released = f"dynamo-kv {release}", options._replace(python=python)
            opened, failed = await open_all(stack, ["dynamo-kv"], released, plan, log)
            stores += [each._replace(name=name) for each in opened]
            absent |= [(name, reason) for reason in failed.values()]
        warm_ups = await warm_up_all(stores, plan, log)
        return stores, absent, warm_ups, await compare(stores, plan, log)
