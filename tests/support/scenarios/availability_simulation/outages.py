"""Lasting outages of any number of nodes, with a client on each side of a network partition.

kill, freeze, slow down and cut off nodes ─▶ wait until that is known ─▶ make every call ─▶ …
… ─▶ heal ─▶ every acknowledged addition is in its cart, and every touch has held

Additions to carts continue while the faults begin and end. `outage_rule.py` judges the other calls.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable
from contextlib import AsyncExitStack, suppress
from itertools import combinations, count
from random import Random
from typing import NamedTuple

from simulator.simulated_loop import ClientProcess, Simulation, fail_on_logged_errors

from dynamo.config import TableConfig, Timing
from dynamo.ring import partition_of, token_of
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import Trace
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, DynamoError, Item, connect
from scenarios.availability_simulation.outage_rule import Reach, judge_read
from scenarios.availability_simulation.pressure import check_slots_are_free
from scenarios.call_results import check_batch, drain

OUTAGE_SHARE = 1 / 3
"""Of the seeds of the `availability` scenario."""
ROUNDS, KEYS = 3, 6
CLIENTS = ("c1", "c2")
SLOW = ("slow", "hidden")
"""These nodes are on the first client's side, but a hidden one is linked only to other nodes."""
FAULTS = ("dead", "frozen", *SLOW)
STATES = (*FAULTS, *CLIENTS)
"""A client's name stands for a healthy node on its side."""
KNOWN_MS = 6000.0
"""By then, silent links have timed out and the others are open again."""
TIMEOUT_MS, SLOW_MS, ADDING_GAP_MS = 10_000, 200.0, 400.0
TTL_S, TOUCHED_TTL_S = 600, 7200


class OutagePlan(NamedTuple):
    cluster: ScenarioConfig
    reads: str
    rounds: tuple[tuple[str, ...], ...]
    """The state of each node."""

    def describe(self) -> str:
        tables = [f"{it.name} r={it.r} w={it.w} pr={it.pr}" for it in self.cluster.tables]
        return "; ".join([f"{self.reads} reads", *tables, *map(" ".join, self.rounds)])


def is_outage_seed(seed: int) -> bool:
    return Random(f"{seed} kind of availability").random() < OUTAGE_SHARE


def draw_outage_plan(seed: int) -> OutagePlan:
    rng = Random(f"{seed} outages")
    tables = [TableConfig("cart", 1, 3, 2, 2, "siblings", pr=0)]
    for id, rule in enumerate(("siblings", "lww", "crdt"), 2):
        r, w = rng.choices((1, 2, 3), (1, 4, 1), k=2)
        tables.append(TableConfig(rule, id, 3, r, w, rule, pr=rng.choice((None, 0, 0, 1, 1, 2))))
    nodes = rng.choice((5, 5, 6, 7))
    cluster = ScenarioConfig(
        nodes=nodes,
        spares=0,
        tracks=0,
        partitions=16,
        tables=(*tables,),
        timing=Timing(),
        limit_ms=400_000,
    )
    weights = [rng.choice((0, 1, 2)) for _ in FAULTS] + [4, rng.choice((0, 4))]
    rounds = tuple(_hide_one_at_most(rng.choices(STATES, weights, k=nodes)) for _ in range(ROUNDS))
    return OutagePlan(cluster, rng.choice(("client", "client", "server")), rounds)


def _hide_one_at_most(states: list[str]) -> tuple[str, ...]:
    """A request that must be forwarded to one of several slow owners may run out of retries."""
    return tuple(
        "slow" if state == "hidden" and "hidden" in states[:at] else state
        for at, state in enumerate(states)
    )


def unite(siblings: list[list[int]]) -> list[int]:
    return sorted({product for cart in siblings for product in cart})


class OutageScenario:
    def __init__(self, seed: int, trace: Trace | None = None, plan: OutagePlan | None = None):
        self._plan = plan or draw_outage_plan(seed)
        self.simulation = Simulation(seed, self._plan.cluster)
        self.simulation.world.trace = trace
        self.counts = Counter[str]()
        self._rng = self.simulation.world.rng("outages")
        self._numbers = count()
        self._states: dict[str, str] = {}
        self._undo: list = []
        self._problems: list[str] = []
        self._added: dict[str, set[int]] = {f"cart {at}": set() for at in range(KEYS)}
        self._touched: set[tuple[str, str]] = set()

    def run(self) -> None:
        """Raises Violation."""
        with fail_on_logged_errors():
            self.simulation.run(self._run)
        if self._problems:
            shown = dict.fromkeys([*self._problems[:8], self._problems[-1]])
            raise Violation("\n  ".join([f"{len(self._problems)} problems", *shown]))

    async def _run(self, simulation: Simulation, _: Database) -> None:
        async with AsyncExitStack() as stack:
            contexts = {name: ClientProcess(name).context for name in CLIENTS}
            clients = {
                name: await asyncio.create_task(self._connect(stack), context=context)
                for name, context in contexts.items()
            }
            db = clients[CLIENTS[0]]
            await self._store_items(db)
            async with asyncio.TaskGroup() as tasks:
                adders = [
                    tasks.create_task(self._keep_adding(clients[name]), context=contexts[name])
                    for name in CLIENTS
                ]
                for number, states in enumerate(self._plan.rounds):
                    self._hurt(states)
                    await simulation.passing(KNOWN_MS)
                    calls = [
                        tasks.create_task(self._call_all(clients[at], at, number), context=context)
                        for at, context in contexts.items()
                    ]
                    await asyncio.gather(*calls)
                    self._heal()
                    await simulation.passing(self._rng.choice((0, 500, KNOWN_MS)))
                for adder in adders:
                    adder.cancel()
            await simulation.passing(KNOWN_MS)
            await simulation.until(simulation.cluster.is_quiet)
            await self._check_writes(db)
            for client in clients.values():
                await check_slots_are_free(simulation, client)

    async def _connect(self, stack: AsyncExitStack) -> Database:
        seeds = [node.seed for node in self.simulation.cluster.config.nodes]
        opening = connect(*seeds, timeout_ms=TIMEOUT_MS, reads=self._plan.reads)
        return await stack.enter_async_context(opening)

    async def _store_items(self, db: Database) -> None:
        for table in self._plan.cluster.tables:
            for use in (
                "read",
                *(f"{verb} {at}" for verb in ("touch", "delete") for at in range(ROUNDS)),
            ):
                keys = [f"{use} {at}" for at in range(KEYS)]
                await asyncio.gather(*(_write(db, table, key, w=3, ttl=TTL_S) for key in keys))

    # Faults

    def _hurt(self, states: tuple[str, ...]) -> None:
        cluster = self.simulation.cluster
        self._states = dict(zip(cluster.machines, states, strict=True))
        self.simulation.world.note(f"outage: {self._states}")
        self.counts.update(f"outages: {state} nodes" for state in states if state in FAULTS)
        # A frozen node is cut off too, because a simulated one would complete a client's handshake.
        sides = {name: CLIENTS[0] if it in SLOW else it for name, it in self._states.items()}
        sides |= {name: name for name in CLIENTS}
        for pair in combinations(sides, 2):
            ends = {self._states.get(name) for name in pair}
            for sender, receiver in (pair, pair[::-1]):
                if "dead" in ends:
                    continue
                if sides[sender] != sides[receiver] or ("hidden" in ends and None in ends):
                    cluster.network.silence(sender, receiver)
                    for connection in cluster.network.between(sender, receiver):
                        connection.time_out_if_silent(cluster.config.timing.idle_timeout_ms)
                    self._undo.append((cluster.network.unsilence, sender, receiver))
                elif ends.intersection(SLOW):
                    route = cluster.network.route(sender, receiver)
                    route.delay_ms = SLOW_MS
                    self._undo.append((setattr, route, "delay_ms", 0.0))
        for name, state in self._states.items():
            machine = cluster.machines[name]
            if state == "frozen":
                machine.pause()
                self._undo.append((machine.resume,))
            elif state == "dead":
                machine.kill()
                machine.is_dead = True
                self._undo += [(setattr, machine, "is_dead", False), (machine.start,)]

    def _heal(self) -> None:
        for undo, *arguments in self._undo:
            undo(*arguments)
        self._undo.clear()

    def _find_reach(self, db: Database, client: str, table: TableConfig, key: str) -> Reach:
        reached = (client, *SLOW) if client == CLIENTS[0] else (client,)
        nodes = {name for name, state in self._states.items() if state in reached}
        if all(self._states[name] == "hidden" for name in nodes):
            nodes = set()
        ring = self.simulation.cluster.ring
        partition = partition_of(token_of(table.id, key.encode()), ring.partitions)
        owners = nodes & {*ring.preference_list(partition, table.n)}
        is_new_and_alone = len(nodes) == len(owners) == 1 and self._has_met_no_peer(*nodes)
        return Reach(table, len(nodes), len(owners), is_new_and_alone)

    def _has_met_no_peer(self, node: str) -> bool:
        core = self.simulation.cluster.machines[node].process.core
        return bool(core.kernel.components.readable.unconfirmed)

    # Calls

    async def _keep_adding(self, db: Database) -> None:
        while True:
            await self.simulation.passing(self._rng.uniform(0, ADDING_GAP_MS))
            with suppress(DynamoError):
                await self._add(db, self._rng.choice([*self._added]))

    async def _add(self, db: Database, key: str) -> None:
        product = next(self._numbers)
        await db.table("cart", merge=unite).update(key, lambda cart: [*(cart or []), product])
        self._added[key].add(product)

    async def _call_all(self, db: Database, client: str, number: int) -> None:
        tables = self._plan.cluster.tables
        await asyncio.gather(
            *(self._call(db, client, table, number, at) for table in tables for at in range(KEYS))
        )

    async def _call(self, db: Database, client: str, config: TableConfig, number: int, at: int):
        """Make each kind of call on an item of its own."""
        table = db.table(config.name)

        async def attempt(verb: str, key: str, rule, call: Awaitable) -> object:
            reach = self._find_reach(db, client, config, key)
            where = f"round {number}, {client}: {verb} of {config.name}/{key} with {reach[1:3]}"
            try:
                result = await call
            except DynamoError as error:
                if rule(reach):
                    self._problems.append(f"{where} failed: {error}")
                return None
            self.counts[f"calls in outages: {min(reach.owners, 2)} owners"] += 1
            if key.startswith("read") and (
                problem := judge_read(reach, is_found=result.found, is_partial=result.partial)
            ):
                self._problems.append(f"{where} {problem}")
            return result

        key = f"read {at}"
        await attempt("get", key, Reach.can_read, table.get(key))
        await attempt("batch get", key, Reach.can_read, _get_in_batch(table, key))
        await attempt("query", key, Reach.can_read, _get_by_query(table, key))
        key = f"new {next(self._numbers)}"
        await attempt("put", key, Reach.can_put, _write(db, config, key))
        if config.name == "cart":
            await attempt("update", f"cart {at}", Reach.can_update, self._add(db, f"cart {at}"))
        elif config.conflict_rule != "crdt":
            await attempt("update", key, Reach.can_update, table.update(key, lambda _: 2))
        key = f"delete {number} {at}"
        await attempt("delete", key, Reach.can_delete, table.delete(key))
        key = f"touch {number} {at}"
        if await attempt(
            "touch", key, Reach.can_touch, table.get_and_touch(key, ttl=TOUCHED_TTL_S)
        ):
            self._touched.add((config.name, key))

    async def _check_writes(self, db: Database) -> None:
        for key, added in self._added.items():
            cart = await db.table("cart", strict=True).get(key, r=3)
            if lost := added.difference(unite(cart.values)):
                self._problems.append(f"{key} has lost the additions {sorted(lost)}")
        for name, key in sorted(self._touched):
            expires_at = await db.table(name, strict=True).expires_at(key, r=3)
            if expires_at.timestamp() - db.time_ms() / 1000 <= TTL_S:
                self._problems.append(f"{name}/{key} has lost its touch")


def _write(db: Database, config: TableConfig, key: str, **options) -> Awaitable[object]:
    table = db.table(config.name)
    if config.conflict_rule == "crdt":
        return table.set(key, **options).add(1)
    return table.put(key, 1, **options)


async def _get_in_batch(table, key: str) -> Item:
    reading = asyncio.ensure_future(table.batch_get([key]))
    await check_batch(reading)
    return reading.result()[0]


class _Page(NamedTuple):
    found: bool
    partial: bool


async def _get_by_query(table, key: str) -> _Page:
    entries = table.query(key)
    return _Page(bool(await drain(entries)), entries.partial)
