"""Who coordinates a request (section 6.4, table 2): a node behind a balancer, or the client.

    any node              client ─▶ a node by chance ─▶ an owner ─▶ the others
    an owner              client ─────────────────────▶ an owner ─▶ the others
    the client            client ─▶ the owners

The client library knows the ring, so the first way is what clients of gRPC have behind a balancer.
Writes are always coordinated by an owner, which gives them their place in the history: the last two
differ in reads alone.
"""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, cast

from dynamo_bench.baseline.load import Load
from dynamo_bench.baseline.targets import WORKLOADS
from dynamo_bench.chaos.nodes import STRICT, N
from dynamo_bench.harness.connection import loads_over
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.measure import Figures
from dynamo_bench.harness.ports import Table as Items
from dynamo_bench.harness.random_coordinator import Anyone
from dynamo_bench.paper.clusters import middle, started
from dynamo_bench.paper.document import Column, Found, Table, Value
from dynamo_bench.paper.plan import Plan
from dynamo_client import connect

NODES = 6
"""Half of them do not own a given item, and must pass a request on."""
IN_FLIGHT = 8
"""Few, so that it is hops that take time and not queues."""
KEYS, VALUE_BYTES = 5000, 1024
ANY, OWNER, CLIENT = "any node, by chance", "an owner", "the client (reads)"


class Balanced:
    """A table through any node, as far as `Load` needs one: puts and gets."""

    def __init__(self, anyone: Anyone) -> None:
        self._anyone = anyone
        self.get = anyone.get

    async def put(
        self, key: bytes, value: bytes, *, context: Any = None, sort_key: bytes = b""
    ) -> bytes:
        """In the place of what the context covers."""
        return await self._anyone.replace(key, value, context, sort_key)


async def coordination(plan: Plan, directory: Path) -> Found:
    """All three ways in turn, on one cluster."""
    machine = machine_facts()
    async with AsyncExitStack() as stack:
        plan.tell(f"starting {NODES} nodes")
        nodes = await started(stack, directory, NODES)
        seeds = ",".join(nodes.seeds)
        loads = await stack.enter_async_context(loads_over(seeds, KEYS, VALUE_BYTES, table=STRICT))
        async with connect(seeds) as database:
            table = database.view().table(STRICT).id
        anyone = await stack.enter_async_context(Anyone(seeds, table))
        await loads["client"].fill()
        ways = {
            ANY: loads["client"].through(cast(Items, Balanced(anyone))),
            OWNER: loads["server"],
            CLIENT: loads["client"],
        }
        found = await _in_turn(ways, plan)
    return Found(
        name="coordination",
        title="Server-driven and client-driven coordination",
        section="Section 6.4, table 2",
        paper="Clients that coordinate themselves waited 30.4 ms for reads and for writes at the "
        "99.9th percentile, those behind a load balancer 68.9 and 68.5 ms; in the mean 1.6 and "
        "1.9 ms instead of 3.9 and 4.0.",
        how=f"{NODES} nodes and the client on this machine, N = {N}, R = W = 2, fsync, "
        f"{VALUE_BYTES} bytes, {IN_FLIGHT} operations in flight; medians of {plan.rounds} rounds "
        f"of {plan.seconds:g} s, in turn. In the place of a balancer the client picks any node by "
        "chance, which passes the request on if it is no owner. Writes always have an owner as "
        "their coordinator, so the last two lines differ in reads alone.",
        tables=[table_of(found)],
        machine=machine,
        measured={
            way: {what: [f.as_json() for f in each] for what, each in of.items()}
            for way, of in found.items()
        },
    )


Measured = Mapping[str, Mapping[str, list[Figures]]]
"""By the way, and by what was done; one for each round."""


async def _in_turn(ways: Mapping[str, Load], plan: Plan) -> Measured:
    found: dict[str, dict[str, list[Figures]]] = {
        way: {what: [] for what in WORKLOADS} for way in ways
    }
    for number in range(1, plan.rounds + 1):
        for what in WORKLOADS:
            for way, load in ways.items():
                plan.tell(f"round {number}/{plan.rounds}, {what}s, coordinated by {way}")
                await asyncio.sleep(plan.settle_s)
                figures = await load.measure(what, concurrency=IN_FLIGHT, seconds=plan.seconds)
                found[way][what].append(figures)
    return found


def table_of(found: Measured) -> Table:
    """In the shape of the paper's, with medians in the place of means."""
    rows: list[list[Value]] = [
        [way]
        + [middle(of[what], name) for name in ("p999_ms", "p50_ms") for what in ("get", "put")]
        for way, of in found.items()
    ]
    headers = "99.9th read, ms", "99.9th write, ms", "median read, ms", "median write, ms"
    columns = [Column("coordinated by"), *(Column(header, ".2f") for header in headers)]
    return Table("Latency by who coordinates (table 2)", columns, rows)
