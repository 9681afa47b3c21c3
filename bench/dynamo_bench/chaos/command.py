"""The `chaos` command."""

from pathlib import Path
from typing import Annotated

import typer

from dynamo.config import Durability
from dynamo_bench.chaos.gray import command as gray_command
from dynamo_bench.chaos.gray.catalog import CHANGES, CLIENT_FAULTS, NODE_FAULTS
from dynamo_bench.chaos.plan import MAXIMUM_S, ChaosPlan, ChaosResult, Network
from dynamo_bench.chaos.report import as_json, show
from dynamo_bench.chaos.run import ChaosRun
from dynamo_bench.chaos.runner import Runner
from dynamo_bench.chaos.schedule import (
    JOIN_COUNTS,
    KINDS,
    FaultSchedule,
    default_kinds,
    draw_schedule,
    length_s,
)
from dynamo_bench.harness import output
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.network.namespaces import can_create_namespaces
from dynamo_bench.harness.options import (
    Directory,
    FaultSeed,
    JsonAndProgress,
    refuse_options,
)

ITEMS = 50_000
"""Enough data that a membership change takes measurable time."""

Items = Annotated[
    int | None,
    typer.Option(
        min=0,
        help="Extra items, written before the load and verified after it. "
        f"[default: {ITEMS:,} if members change, else none]",
    ),
]
Kinds = Annotated[
    str | None,
    typer.Option(
        metavar="KIND[,…]",
        help=f"Faults to inject: {', '.join(KINDS)}. With --gray: {', '.join(NODE_FAULTS)}, "
        f"each also with +{', +'.join(CHANGES)}; {', '.join(CLIENT_FAULTS)}. [default: all]",
    ),
]
Gray = Annotated[
    bool,
    typer.Option(
        "--gray",
        help="Instead, measure failures and latency under each fault of one node of three, "
        "against a healthy control and etcd.",
    ),
]
Etcd = Annotated[bool, typer.Option(help="With --gray, run etcd under the same faults.")]
Page = Annotated[
    Path | None,
    typer.Option(dir_okay=False, help="With --gray, also write the table to this Markdown file."),
]
NOT_FOR_GRAY = "nodes seed durability network secure clients keys items value_bytes"
NetworkOption = Annotated[
    Network | None,
    typer.Option(help="How to inject network faults. [default: namespaces if root, else proxy]"),
]


def chaos(
    context: typer.Context,
    nodes: Annotated[int, typer.Option(min=3, max=9, help="Storage nodes.")] = 3,
    seconds: Annotated[
        float | None,
        typer.Option(
            min=5,
            help="Load duration, or with --gray that of each fault. "
            f"[default: long enough for each fault once, or {gray_command.SECONDS:g}]",
        ),
    ] = None,
    seed: FaultSeed = None,
    faults: Kinds = None,
    rate: Annotated[
        float | None,
        typer.Option(
            min=1,
            help="Operations per second. "
            f"[default: 30 % of a measured maximum; with --gray, {gray_command.RATE:g}]",
        ),
    ] = None,
    durability: Annotated[
        Durability,
        typer.Option(help="Node durability; with interval or memory a crash may lose writes."),
    ] = "fsync",
    network: NetworkOption = None,
    secure: Annotated[
        bool, typer.Option("--secure", help="Use TLS, authorization and encryption at rest.")
    ] = False,
    clients: Annotated[int, typer.Option(min=1, max=8, help="Client processes.")] = 2,
    keys: Annotated[int, typer.Option(min=10, help="Keys in each of the two tables.")] = 200,
    items: Items = None,
    value_bytes: Annotated[int, typer.Option(min=32, help="Value size in bytes.")] = 512,
    directory: Directory = None,
    json_output: JsonAndProgress = False,
    gray: Gray = False,
    etcd: Etcd = True,
    page: Page = None,
) -> None:
    """Inject faults into real nodes under load and check the guarantees.

    Exit status: 0 all checks passed, 1 a check failed, 2 usage error.
    """
    runner = Runner(seed, directory, as_json=json_output)
    if gray:
        refuse_options(context, NOT_FOR_GRAY.split(), "does not apply with --gray")
        gray_plan = gray_command.build_plan(faults, seconds, rate, etcd)
        raise typer.Exit(0 if gray_command.show_gray_faults(gray_plan, runner, page) else 1)
    refuse_options(context, ("etcd", "page"), "needs --gray")
    schedule = _build_schedule(nodes, seconds, runner.seed, faults)
    for line in schedule.lines():
        runner.out.print(line, soft_wrap=True)
    maximum_s = min(MAXIMUM_S, schedule.seconds / 5)
    plan = ChaosPlan(
        schedule=schedule,
        nodes=nodes,
        clients=clients,
        keys=keys,
        value_bytes=value_bytes,
        rate=rate,
        maximum_s=maximum_s,
        durability=durability,
        network=network or _default_network(),
        items=_default_items(schedule) if items is None else items,
        secure=secure,
    )

    def report(result: ChaosResult) -> dict[str, object]:
        facts = machine_facts()
        if not json_output:
            output.show_facts(runner.out, facts)
            show(runner.out, result)
        return {"machine": facts, **as_json(plan, result)}

    runner.run_drill(
        lambda path, stack: ChaosRun(plan, runner.log, path).execute(stack),
        report,
        accepts_inconclusive=True,
    )


def _build_schedule(
    nodes: int, seconds: float | None, seed: int, faults: str | None
) -> FaultSchedule:
    kinds = default_kinds(nodes) if faults is None else [kind.strip() for kind in faults.split(",")]
    try:
        return draw_schedule(seed, seconds or length_s(kinds), node_names(nodes), kinds)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--faults") from None


def _default_network() -> Network:
    return "namespaces" if can_create_namespaces() else "proxy"


def _default_items(schedule: FaultSchedule) -> int:
    return ITEMS if any(fault.kind in JOIN_COUNTS for fault in schedule.faults) else 0
