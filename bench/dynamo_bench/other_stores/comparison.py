"""The same closed loop on each store, in turn.

round 1:  puts: ours · Redis · etcd …   gets: ours · Redis · etcd …   ycsb-a: …
round 2:  the same again

Every store is given the same actions in the same order, drawn as for `dynamo-bench run`. One that
cannot be reached or filled is named and left out; the others are compared.
"""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from statistics import median
from typing import Any, NamedTuple

import numpy as np

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import Figures, Operate, closed_loop
from dynamo_bench.other_stores import cassandra, dynamodb, etcd, ours, redis
from dynamo_bench.other_stores.peer import Absent, Peer, Wanted
from dynamo_bench.paper.clusters import middle
from dynamo_bench.paper.document import Column, Table, Value
from dynamo_bench.workloads import Workload
from dynamo_bench.workloads.actions import drawn
from dynamo_bench.workloads.mixes import profile_called

ADAPTERS = {
    "dynamo-kv": ours.opened,
    "redis": redis.opened,
    "etcd": etcd.opened,
    "cassandra": cassandra.opened,
    "dynamodb": dynamodb.opened,
}


class Plan(NamedTuple):
    """How much is measured."""

    rounds: int
    seconds: float
    keys: int
    value_bytes: int
    in_flight: int
    workloads: Sequence[Workload] = ("put", "get")
    settle_s: float = 1.0
    """Rest before each measurement, so that what one store does afterwards is not charged to the
    next."""


class Turn(NamedTuple):
    """One measurement of one store."""

    figures: Figures
    client_s: float
    """Processor time of this process meanwhile, with all threads of the store's client."""

    @property
    def client_cores(self) -> float:
        """Near 1 the client was the limit, not the servers: Python uses one core at a time."""
        return self.client_s / self.figures.seconds

    @property
    def client_us(self) -> float:
        """For each operation, whatever became of it."""
        done = self.figures.operations + sum(self.figures.errors.values())
        return 1e6 * self.client_s / max(done, 1)

    def as_json(self) -> dict[str, object]:
        """Side by side."""
        took = {"client_cores": round(self.client_cores, 3), "client_us": round(self.client_us, 1)}
        return {**self.figures.as_json(), **took}


Measured = Mapping[str, Mapping[Workload, Sequence[Turn]]]
"""By the store's name and what was done; one for each round."""


async def open_all(
    stack: AsyncExitStack,
    names: Sequence[str],
    wanted: Wanted,
    plan: Plan,
    tell: Callable[[str], None],
) -> tuple[list[Peer], dict[str, str]]:
    """Those that are here, filled, and why the others are not; of these nothing runs on."""
    peers, absent = [], {}
    for name in names:
        tell(f"starting {name}")
        try:
            async with AsyncExitStack() as own:
                peer = await ADAPTERS[name](own, wanted)
                tell(f"filling {peer.name}")
                await _fill(peer, plan)
                stack.push_async_exit(own.pop_all())
                peers.append(peer)
        except (Absent, CannotMeasure) as error:
            absent[name] = str(error)
        except Exception as error:  # every client has its own
            absent[name] = f"it does not serve: {type(error).__name__}: {error}"
    return peers, absent


async def compare(peers: Sequence[Peer], plan: Plan, tell: Callable[[str], None]) -> Measured:
    """Measure them in turn."""
    found = {peer.name: {what: list[Turn]() for what in plan.workloads} for peer in peers}
    for number in range(1, plan.rounds + 1):
        for what in plan.workloads:
            for peer in peers:
                tell(f"round {number}/{plan.rounds}, {what}, {peer.name}")
                workers = [_worker(peer, what, plan, seed=number)] * plan.in_flight
                await asyncio.sleep(plan.settle_s)
                found[peer.name][what].append(await _turn(workers, plan.seconds))
    return found


def figures_table(found: Measured, plan: Plan) -> Table:
    """A line for each workload on each store."""
    rows = [[what, name, *_row(of[what])] for what in plan.workloads for name, of in found.items()]
    columns = [
        *(Column("workload"), Column("store"), Column("ops/s", ",.0f")),
        *(Column("p50", ",.1f"), Column("p99, ms", ",.1f"), Column("failed", ",.0f")),
        *(Column("client, of a core", ".0%"), Column("client, µs each", ",.0f")),
    ]
    return Table("Medians of all rounds", columns, rows)


def settings_table(peers: Sequence[Peer]) -> Table:
    """What each promises, and what was chosen."""
    rows = [[peer.name, peer.writes, peer.reads, peer.chosen] for peer in peers]
    headers = "store", "a put is acknowledged when", "a get asks", "chosen, and why"
    return Table("What was compared", [Column(header) for header in headers], rows)


def page_of(
    found: Measured,
    peers: Sequence[Peer],
    absent: Mapping[str, str],
    plan: Plan,
    machine: Mapping[str, Any],
) -> str:
    """All of it as Markdown."""
    how = (
        f"`dynamo-bench peers` on {machine['date'][:10]}, {machine['cores']} cores "
        f"({machine['processor']}) for three servers of each store and one client process in "
        f"Python: {plan.keys:,} items of {plan.value_bytes:,} bytes, {plan.in_flight} operations "
        f"in flight, {plan.rounds} rounds of {plan.seconds:g} s, in turn. It is what a Python "
        "application meets: where the client takes most of a core, it is the limit. Load "
        f"average before it {machine['load_average'][0]}."
    )
    missing = [f"- Not compared: {name}: {why}" for name, why in absent.items()]
    tables = [table.as_markdown() for table in (figures_table(found, plan), settings_table(peers))]
    return "\n\n".join(["# Beside other stores", how, *tables, "\n".join(missing)]).rstrip() + "\n"


async def _fill(peer: Peer, plan: Plan) -> None:
    profile, value = profile_called("put", plan.keys), os.urandom(plan.value_bytes)
    keys = (profile.action("update", number).key for number in range(plan.keys))
    await for_each(keys, lambda key: peer.put(key, value), in_flight=plan.in_flight)


def _worker(peer: Peer, what: Workload, plan: Plan, seed: int) -> Operate:
    actions = drawn(profile_called(what, plan.keys), 1, 1, np.random.default_rng(seed))
    value = os.urandom(plan.value_bytes)

    def operate() -> Awaitable[object]:
        kind, key, _, _ = next(actions)
        return peer.get(key) if kind == "read" else peer.put(key, value)

    return operate


async def _turn(workers: Sequence[Operate], seconds: float) -> Turn:
    began_s, spent_s = time.perf_counter(), time.process_time()
    figures = await closed_loop(workers, seconds)
    counting_s = time.perf_counter() - began_s - figures.seconds  # ours, not the client's
    return Turn(figures, max(0.0, time.process_time() - spent_s - counting_s))


def _row(turns: Sequence[Turn]) -> list[Value]:
    figures = [turn.figures for turn in turns]
    return [
        *(middle(figures, name) for name in ("ops_per_s", "p50_ms", "p99_ms")),
        sum(sum(each.errors.values()) for each in figures),
        median(turn.client_cores for turn in turns),
        median(turn.client_us for turn in turns),
    ]
