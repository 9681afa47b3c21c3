"""Durable writes beside buffered ones (section 6.1, figure 5).

    fsync      put ─▶ log ─▶ disk ─▶ acknowledged
    interval   put ─▶ log ─▶ acknowledged · · · disk, so many ms later

Two clusters, measured in turn.
"""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path

from dynamo.config import Durability
from dynamo_bench.baseline.load import Load
from dynamo_bench.chaos.nodes import STRICT
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.measure import Figures
from dynamo_bench.paper.clusters import middle, started
from dynamo_bench.paper.document import Column, Found, Table, Value
from dynamo_bench.paper.plan import Plan
from dynamo_client import RAW, connect

NODES = 3
KEYS, VALUE_BYTES = 5000, 1024
IN_FLIGHT = (8, 64)
WAYS: dict[str, Durability] = {"durable": "fsync", "buffered": "interval"}

Measured = Mapping[tuple[str, int], list[Figures]]
"""By the way and how many puts were in flight; one for each round."""


async def buffering(plan: Plan, directory: Path) -> Found:
    """Both ways, at a low and at a high load."""
    machine = machine_facts()
    async with AsyncExitStack() as stack:
        loads = {}
        for way, durability in WAYS.items():
            plan.tell(f"starting {NODES} nodes, {way}")
            nodes = await started(stack, directory, NODES, durability=durability)
            database = await stack.enter_async_context(connect(*nodes.seeds))
            loads[way] = Load(database.table(STRICT, codec=RAW), KEYS, VALUE_BYTES)
            await loads[way].fill()
        found = await _in_turn(loads, plan)
    return Found(
        name="buffering",
        title="Durable and buffered writes",
        section="Section 6.1, figure 5",
        paper="Writes that are acknowledged from memory and written to disk later lowered the "
        "99.9th percentile by a factor of 5 at the peak of the load; a node that crashes loses "
        "them.",
        how=f"Two clusters of {NODES} nodes on this machine, N = 3, R = W = 2, {VALUE_BYTES} "
        "bytes; one syncs each group of writes before it acknowledges them (`durability: fsync`), "
        "the other ten times a second (`interval`). "
        f"Medians of {plan.rounds} rounds of {plan.seconds:g} s, in turn.",
        tables=[table_of(found)],
        machine=machine,
        measured={
            f"{way} {many}": [f.as_json() for f in each] for (way, many), each in found.items()
        },
    )


async def _in_turn(loads: Mapping[str, Load], plan: Plan) -> Measured:
    found: dict[tuple[str, int], list[Figures]] = {}
    for number in range(1, plan.rounds + 1):
        for many in IN_FLIGHT:
            for way, load in loads.items():
                plan.tell(f"round {number}/{plan.rounds}, {way} puts, {many} in flight")
                await asyncio.sleep(plan.settle_s)
                figures = await load.measure("put", concurrency=many, seconds=plan.seconds)
                found.setdefault((way, many), []).append(figures)
    return found


def table_of(found: Measured) -> Table:
    """A line for each load and way; `times` is what durability costs."""
    rows: list[list[Value]] = []
    for (way, many), measured in found.items():
        tail, buffered = (middle(f, "p999_ms") for f in (measured, found["buffered", many]))
        figures = [middle(measured, name) for name in ("ops_per_s", "p50_ms", "p99_ms")]
        rows.append([way, many, *figures, tail, tail / buffered if buffered else None])
    columns = [
        Column("writes"),
        Column("in flight", ",.0f"),
        Column("puts/s", ",.0f"),
        *(Column(f"{name}, ms", ".2f") for name in ("median", "99th", "99.9th")),
        Column("99.9th to buffered", ".1f"),
    ]
    return Table("Latency of puts (figure 5)", columns, rows)
