"""Cuts links, and makes random calls from both sides while TTLs end.

    write ─▶ cut ─▶ sign-outs ─▶ calls ─▶ short TTLs end ─▶ calls ─▶ heal ─▶ check each item

Each round has new items, and one of the CUTS. `items.py` judges the results.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from itertools import combinations, product
from random import Random
from typing import NamedTuple

from simulator.simulated_loop import ClientProcess, Simulation, fail_on_logged_errors

from dynamo.config import TableConfig, Timing, builtin
from dynamo.model.workers import node_of
from dynamo.ring import partition_of, token_of
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import Trace
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, Unavailable, connect
from scenarios.split_simulation.items import Caller, Cart, Login

CUTS = SPLIT, LINKS, ISOLATION = ("split", "links", "isolation")
"""Two sides with a client each; some links of one node, while the clients reach every node; and
one node alone with a client, which reads while the node returns."""
CLIENTS = ("c1", "c2")
KEYS = 16
CALLS = 5
"""For each item, before its short TTL ends and again after that."""
KNOWN_MS = 5000.0
"""By then, silent links have timed out and the others are open again."""
CUT_GAP_MS_MAX = 400.0
SHORT_TTL_S = 16
TIMEOUT_MS = 2000
PROBLEMS_SHOWN = 40
RETURN_MS, RETURN_GAP_MS = 1500.0, 100.0


class SplitPlan(NamedTuple):
    cluster: ScenarioConfig
    reads: tuple[str, ...]
    """For each client."""
    cuts: tuple[str, ...]

    def describe(self) -> str:
        tables = [f"{it.name} pr={it.pr}" for it in self.cluster.tables]
        reads = f"{' and '.join(self.reads)} reads"
        return "; ".join([f"{self.cluster.nodes} nodes", reads, *tables, ", ".join(self.cuts)])


def draw_split_plan(seed: int) -> SplitPlan:
    rng = Random(f"{seed} splits")
    (session,) = [table for table in builtin(5).tables if table.name == "session"]
    tables = (
        TableConfig("cart", 1, 3, 2, 2, "siblings", pr=rng.choice((0, 1))),
        replace(session, id=2, pr=1 if session.sloppy else None),
        TableConfig("login", 3, 3, 2, 2, "lww", pr=1),
        TableConfig("document", 4, 3, 2, 2, "crdt", pr=rng.choice((0, 1))),
    )
    workers = rng.choice((1, 2))
    cluster = ScenarioConfig(
        nodes=5 if workers > 1 else rng.choice((5, 6)),
        workers=workers,
        spares=0,
        tracks=0,
        partitions=32,
        tables=tables,
        timing=Timing(),
        limit_ms=400_000,
    )
    reads = rng.choices(("client", "server"), k=len(CLIENTS))
    return SplitPlan(cluster, (*reads,), (*rng.sample(CUTS, len(CUTS)),))


class SplitScenario:
    def __init__(self, seed: int, trace: Trace | None = None, plan: SplitPlan | None = None):
        self._plan = plan or draw_split_plan(seed)
        self.simulation = Simulation(seed, self._plan.cluster)
        self.simulation.world.trace = trace
        self.counts = Counter[str]()
        self._rng = self.simulation.world.rng("splits")
        self._contexts = {name: ClientProcess(name).context for name in CLIENTS}
        self._clients: dict[str, Database] = {}
        self._cut: set[frozenset[str]] = set()
        """The pairs of nodes or clients that have no link."""
        self._problems: list[str] = []

    def run(self) -> None:
        """Raises Violation."""
        with fail_on_logged_errors():
            self.simulation.run(self._run)
        if self._problems:
            raise Violation(
                "\n  ".join([f"{len(self._problems)} problems", *self._problems[:PROBLEMS_SHOWN]])
            )

    async def _run(self, simulation: Simulation, _: Database) -> None:
        seeds = [node.seed for node in simulation.cluster.config.nodes]
        async with AsyncExitStack() as stack:
            for name, reads in zip(CLIENTS, self._plan.reads, strict=True):
                opening = connect(*seeds, timeout_ms=TIMEOUT_MS, reads=reads)
                self._clients[name] = await self._start(name, stack.enter_async_context(opening))
            for cut in self._plan.cuts:
                await self._run_round(cut)

    async def _run_round(self, cut: str) -> None:
        simulation = self.simulation
        db = self._clients[CLIENTS[0]]
        items = [
            (Login if table.conflict_rule == "lww" else Cart)(table, f"{cut} {at}")
            for table in self._plan.cluster.tables
            for at in range(KEYS)
        ]
        await asyncio.gather(*(item.create(db, SHORT_TTL_S) for item in items))
        expiry_ms = simulation.world.now + 1000 * (SHORT_TTL_S + 1)
        self.counts[f"splits: {cut}"] += 1
        for pair in self._draw_cut(cut):
            self._set_link(pair, is_cut=True)
            await simulation.passing(self._rng.uniform(0, CUT_GAP_MS_MAX) * (cut == LINKS))
        await simulation.passing(KNOWN_MS)
        ended = [item for item in items if isinstance(item, Login) and self._rng.random() < 0.5]
        await asyncio.gather(*(self._call(CLIENTS[0], item, "end") for item in ended))
        idle = {item for item in items if isinstance(item, Cart) and self._rng.random() < 0.5}
        await self._make_calls(items, idle, ("touch", "get_and_touch"))
        await simulation.passing(max(0, expiry_ms - simulation.world.now))
        await self._make_calls(items, idle, ("add", "add", "remove"))
        if cut == ISOLATION:
            await self._read_during_return(items)
        for pair in [*self._cut]:
            self._set_link(pair, is_cut=False)
        await simulation.passing(KNOWN_MS)
        await simulation.until(simulation.cluster.is_quiet)
        for item in items:
            try:
                await item.check(db)
            except Violation as problem:
                self._problems.append(f"after healing, {item.table.name}/{item.key} {problem}")

    # Faults

    def _draw_cut(self, cut: str) -> list[frozenset[str]]:
        nodes = [node.name for node in self.simulation.cluster.config.nodes]
        self._rng.shuffle(nodes)
        size = 2 if cut == SPLIT else 1
        small, large = nodes[:size], nodes[size:]
        if cut == LINKS:
            pairs = product(small, large[self._rng.randint(1, 2) :])
        else:
            pairs = product([*small, CLIENTS[1]], [*large, CLIENTS[0]])
        return [frozenset(pair) for pair in pairs]

    def _set_link(self, pair: frozenset[str], *, is_cut: bool) -> None:
        cluster = self.simulation.cluster
        self.simulation.world.note(f"{'cut' if is_cut else 'healed'}: {sorted(pair)}")
        (self._cut.add if is_cut else self._cut.remove)(pair)
        for one, other in combinations([*cluster.machines, *CLIENTS], 2):
            if {node_of(one), node_of(other)} != pair:
                continue
            for ends in (one, other), (other, one):
                (cluster.network.silence if is_cut else cluster.network.unsilence)(*ends)
                for connection in cluster.network.between(*ends) if is_cut else ():
                    connection.time_out_if_silent(cluster.config.timing.idle_timeout_ms)

    def _has_quorum(self, client: str, item: Login | Cart) -> bool:
        ring = self.simulation.cluster.ring
        partition = partition_of(token_of(item.table.id, item.key.encode()), ring.partitions)
        owners = [node_of(each) for each in ring.preference_list(partition, item.table.n)]
        return any(
            self._cut.isdisjoint(map(frozenset, [(client, one), (one, other)]))
            for one, other in product(owners, owners)
            if one != other
        )

    # Calls

    def _start(self, client: str, call) -> asyncio.Task:
        return asyncio.create_task(call, context=self._contexts[client])

    async def _make_calls(self, items: list, idle: set, idle_calls: tuple[str, ...]) -> None:
        """An `idle` cart gets only one call, because later writes would hide what it lost."""

        async def call_in_turn(item: Login | Cart) -> None:
            calls, count = (idle_calls, 1) if item in idle else (item.CALLS, CALLS)
            for call in self._rng.choices(calls, k=count):
                await self._call(self._rng.choice(CLIENTS), item, call)

        await asyncio.gather(*map(call_in_turn, items))

    async def _read_during_return(self, items: list[Login | Cart]) -> None:
        """The node regains all its peers at once, so it has no reason for a partial answer."""
        for pair in [each for each in self._cut if each.isdisjoint(CLIENTS)]:
            self._set_link(pair, is_cut=False)
        until_ms = self.simulation.world.now + RETURN_MS

        async def keep_reading(item: Login) -> None:
            while self.simulation.world.now < until_ms:
                await self._call(CLIENTS[1], item, "get")
                await self.simulation.passing(self._rng.uniform(0, RETURN_GAP_MS))

        await asyncio.gather(*(keep_reading(it) for it in items if it.table.name == "login"))

    async def _call(self, client: str, item: Login | Cart, call: str) -> None:
        caller = Caller(self._clients[client], self._has_quorum(client, item))
        try:
            is_partial = await self._start(client, getattr(item, call)(caller))
        except Unavailable:
            self.counts["splits: failed calls"] += 1
        except Violation as problem:
            self._problems.append(f"{client}: {call} of {item.table.name}/{item.key} {problem}")
        else:
            self.counts["splits: partial results" if is_partial else "splits: other results"] += 1
