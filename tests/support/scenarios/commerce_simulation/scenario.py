"""Splits the cluster and kills any number of nodes, while two clients shop.

    prepare ─▶ calls while the faults begin ─▶ calls ─▶ heal ─▶ check each item

Each round has new items and new faults. `items.py` judges the results.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from functools import partial
from itertools import product
from random import Random

from simulator.simulated_loop import ClientProcess, Simulation, fail_on_logged_errors

from dynamo.config import TableConfig, Timing
from dynamo.ring import partition_of, token_of
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import Trace
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, Unavailable, connect
from scenarios.commerce_simulation.items import Caller, Product, Shopper, User, check_tokens

CLIENTS = ("c1", "c2")
KINDS = (Shopper, User, Product)
ROUNDS = 3
KEYS = 8
CALLS = 6
"""For each item, while the faults begin and again once they are known."""
KNOWN_MS = 5000.0
"""By then, silent links have timed out and the others are open again."""
PROBLEMS_SHOWN = 20


def draw_commerce_shape(seed: int) -> ScenarioConfig:
    return ScenarioConfig(
        nodes=Random(f"{seed} commerce").choice((4, 5, 6)),
        spares=0,
        tracks=0,
        partitions=32,
        tables=(TableConfig("unused", 1),),
        timing=Timing(),
        limit_ms=600_000,
    )


class CommerceScenario:
    def __init__(self, seed: int, trace: Trace | None = None, kinds: tuple[type, ...] = KINDS):
        self.simulation = Simulation(seed, draw_commerce_shape(seed))
        self.simulation.world.trace = trace
        self.counts = Counter[str]()
        self._kinds = kinds
        self._rng = self.simulation.world.rng("commerce")
        self._contexts = {name: ClientProcess(name).context for name in CLIENTS}
        self._clients: dict[str, Database] = {}
        self._reached: dict[str, set[str]] = {name: set() for name in CLIENTS}
        """The running nodes on each client's side; none while the faults are changing."""
        self._problems: list[str] = []

    def run(self) -> None:
        """Raises Violation."""
        with fail_on_logged_errors():
            self.simulation.run(self._run)
        if self._problems:
            shown = self._problems[:PROBLEMS_SHOWN]
            raise Violation("\n  ".join([f"{len(self._problems)} problems", *shown]))

    async def _run(self, simulation: Simulation, _: Database) -> None:
        seeds = [node.seed for node in simulation.cluster.config.nodes]
        async with AsyncExitStack() as stack:
            for name in CLIENTS:
                reads = self._rng.choice(("client", "server"))
                opening = stack.enter_async_context(connect(*seeds, timeout_ms=2000, reads=reads))
                self._clients[name] = await self._start(name, opening)
            for number in range(ROUNDS):
                await self._run_round(number)

    async def _run_round(self, number: int) -> None:
        simulation = self.simulation
        items = [kind(f"{number}/{at}", self._rng) for kind in self._kinds for at in range(KEYS)]
        for at, item in enumerate(items):
            client = CLIENTS[at % len(CLIENTS)]
            await self._start(client, item.prepare(self._describe(client)))
        early = asyncio.gather(*map(self._call_in_turn, items))
        await simulation.passing(self._rng.uniform(0, 30))
        sides, killed = self._begin_faults()
        await asyncio.gather(early, simulation.passing(KNOWN_MS))
        self._reached = {client: {*side} - {client, *killed} for client, side in sides.items()}
        await asyncio.gather(*map(self._call_in_turn, items))
        self._reached = {name: set() for name in CLIENTS}
        self._set_links(sides, is_cut=False)
        for name in killed:
            simulation.cluster.machines[name].start()
        await simulation.passing(KNOWN_MS)
        await simulation.until(simulation.cluster.is_quiet)
        await self._start(CLIENTS[0], self._check(self._clients[CLIENTS[0]], items))

    async def _check(self, db: Database, items: list) -> None:
        for item in items:
            try:
                await item.check(db)
            except Violation as problem:
                self._problems.append(f"after healing, {type(item).__name__} {item.key} {problem}")
        if tokens := [each for it in items if isinstance(it, User) for each in it.list_tokens()]:
            await check_tokens(db, tokens)

    def _begin_faults(self) -> tuple[dict[str, list[str]], list[str]]:
        """Return each client's side, and the killed nodes."""
        nodes = [node.name for node in self.simulation.cluster.config.nodes]
        self._rng.shuffle(nodes)
        size = self._rng.randint(0, len(nodes) // 2)
        sides = {CLIENTS[0]: [CLIENTS[0], *nodes[size:]], CLIENTS[1]: [CLIENTS[1], *nodes[:size]]}
        killed = self._rng.sample(nodes, self._rng.choice((0, self._rng.randint(0, len(nodes)))))
        self.simulation.world.note(f"sides: {sides}; killed: {killed}")
        self.counts["commerce: killed nodes"] += len(killed)
        self._set_links(sides, is_cut=True)
        for name in killed:
            self.simulation.cluster.machines[name].kill()
        return sides, killed

    def _set_links(self, sides: dict[str, list[str]], *, is_cut: bool) -> None:
        cluster = self.simulation.cluster
        for one, other in product(*sides.values()):
            for ends in (one, other), (other, one):
                (cluster.network.silence if is_cut else cluster.network.unsilence)(*ends)
                for connection in cluster.network.between(*ends) if is_cut else ():
                    connection.time_out_if_silent(cluster.config.timing.idle_timeout_ms)

    def _describe(self, client: str) -> Caller:
        has_two_nodes = len(self._reached[client]) > 1
        has_owner = partial(self._has_owner, client)
        return Caller(self._clients[client], has_two_nodes, has_owner, self.simulation.passing)

    def _has_owner(self, client: str, name: str, key: str) -> bool:
        ring = self.simulation.cluster.ring
        table = self._clients[client].view().table(name)
        partition = partition_of(token_of(table.id, key.encode()), ring.partitions)
        return not self._reached[client].isdisjoint(ring.preference_list(partition, table.n))

    def _start(self, client: str, call) -> asyncio.Task:
        return asyncio.create_task(call, context=self._contexts[client])

    async def _call_in_turn(self, item) -> None:
        for call in self._rng.choices(item.CALLS, k=CALLS):
            client = self._rng.choice(CLIENTS)
            try:
                is_partial = await self._start(client, getattr(item, call)(self._describe(client)))
            except Unavailable:
                self.counts["commerce: failed calls"] += 1
            except Violation as problem:
                self._problems.append(
                    f"{client}: {call} of {type(item).__name__} {item.key} {problem}"
                )
            else:
                self.counts[f"commerce: {'partial' if is_partial else 'other'} results"] += 1
