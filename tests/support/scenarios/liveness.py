"""The liveness check: while only one node of three is faulty, no request fails.

The real client uses every kind of table, and it and the nodes have their default timeouts. The
seed chooses the faulty node, the moments and the keys.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from itertools import count, product
from typing import Any, NamedTuple

import pytest
from simulator.simulated_loop import CLIENT, ClientProcess, Simulation
from simulator.simulated_regions import RegionSimulation
from simulator.simulated_service import NodeService

from dynamo.config import SecurityConfig, TableConfig, Timing, TlsConfig
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.membership.reconfiguration.newcomers import ABSENT_MS
from dynamo.model.types import NodeId, TableId
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.store import SYNC_MS
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.runner.scenario import TABLES, ScenarioConfig
from dynamo_client import Action, Database, DynamoError, Index, connect
from scenarios.call_results import check_batch, drain

HEALTHY_MS, FAULT_MS, HEALED_MS = 500.0, 6000.0, 1500.0
GAP_MS = 20.0
"""The mean time between requests."""
KEYS = 100
SCAN_LIMIT = 3
COPY_MS = 5000.0
"""How long after the beginning of the fault a ring change may end."""
RESTRICTED_WRITES = ("restricted put", "restricted update", "restricted transaction")
UNSAFE_MS = (-10.0, 30.0)
"""No write that cannot be repeated is sent at these times from the beginning of the fault. It would
be in its node then, or rely on a probe from before, and may end unknown
(design/requests.md#slow-nodes)."""
FIRST_REQUEST_MS = 110.0
"""With regions, a restricted write can be in flight for this much longer: a simulated service's
first request asks every member for the tables."""
ONSET = {-2.0: RESTRICTED_WRITES, 35.0: ("counter add", *RESTRICTED_WRITES)}
ONSET_KEYS = 4
SLOW_SYNC_MS = 300.0
STUTTER_MS = 200.0
RETRANSMISSION_MS = 200.0
"""Linux's shortest retransmission timeout, for which a lost packet stalls its connection."""
LOSS_GAP_MS = 400.0
SHAPE = ScenarioConfig(
    nodes=3,
    spares=0,
    tracks=0,
    partitions=16,
    timing=Timing(),
    tables=(
        *TABLES,
        TableConfig("counters", TableId(5), conflict_rule="crdt"),
        TableConfig("ledger", TableId(6), conflict_rule="strong"),
    ),
)
NEWCOMER = NodeId("n4")
ABSENT_NEWCOMERS = ("absent join", "absent replacement")
"""Changes whose new node starts only after the load. The second replaces the faulty node."""
_FOUR = SHAPE._replace(nodes=4)
_MAJORITY = (("eu", 3), ("us", 2))
SHAPES = {
    "join": SHAPE._replace(spares=1),
    "leave": _FOUR,
    "absent join": SHAPE._replace(spares=1),
    "absent replacement": SHAPE._replace(spares=1),
    "resize": _FOUR,
    "regions": SHAPE._replace(
        nodes=6,
        regions=("eu", "us"),
        partitions=32,
        tables=(*SHAPE.tables[:-1], replace(SHAPE.tables[-1], regions=_MAJORITY)),
    ),
}

Request = Callable[[str], Awaitable[object]]
Change = Callable[[Database, Cluster], Awaitable[None]]


class Failure(NamedTuple):
    request: str
    at_ms: float
    """When it was sent, from the beginning of the fault."""
    error: DynamoError


class SickNode:
    """Each public method begins a fault of one node, which ends after FAULT_MS."""

    def __init__(self, simulation: Simulation, name: NodeId, service: ClientProcess) -> None:
        self._world, self._network = simulation.world, simulation.cluster.network
        self._rng = self._world.rng("sick node")
        machines = simulation.cluster.machines
        self.name, self._machine, self._service = name, machines[name], service
        self.peers = self._rng.sample(sorted({*machines} - {name}), len(machines) - 1)

    def crash(self) -> None:
        self._machine.kill()
        self._world.at(FAULT_MS, self._machine.start)
        self._pause_service(0, FAULT_MS)

    def freeze(self) -> None:
        self._machine.pause()
        self._world.at(FAULT_MS, self._machine.resume)
        self._pause_service(0, FAULT_MS)

    def stutter(self) -> None:
        """Pause the process directly, because `Machine.pause` also times its links out."""
        process = self._machine.process
        for at_ms in range(0, int(FAULT_MS), int(2 * STUTTER_MS)):
            self._world.at(at_ms, setattr, process, "paused", True)
            self._world.at(at_ms + STUTTER_MS, self._machine.resume)
            self._pause_service(at_ms, at_ms + STUTTER_MS)

    def slow_disk(self) -> None:
        self._delay_syncs(SLOW_SYNC_MS)

    def hung_disk(self) -> None:
        """A sync takes at least half of its mean, so the first one outlasts the fault."""
        self._delay_syncs(2 * FAULT_MS)

    def loss(self) -> None:
        for other in (*self.peers, CLIENT):
            for route in (self.name, other), (other, self.name):
                at_ms = self._rng.uniform(0, LOSS_GAP_MS)
                while at_ms < FAULT_MS:
                    stall_ms = RETRANSMISSION_MS * self._rng.choice((1, 1, 1, 1, 3))
                    self._world.at(at_ms, self._network.silence, *route)
                    self._world.at(at_ms + stall_ms, self._network.unsilence, *route)
                    at_ms += stall_ms + self._rng.uniform(0, LOSS_GAP_MS)

    def one_way(self) -> None:
        self._silence([(self.name, peer) for peer in self.peers])

    def one_peer(self) -> None:
        self._isolate_from(self.peers[:1])

    def no_peers(self) -> None:
        self._isolate_from(self.peers)

    def no_clients(self) -> None:
        self._isolate_from([CLIENT])

    def _pause_service(self, from_ms: float, until_ms: float) -> None:
        self._world.at(from_ms, self._service.pause)
        self._world.at(until_ms, self._service.resume)

    def _delay_syncs(self, mean_ms: float) -> None:
        self._machine.disk.slowness = mean_ms / SYNC_MS
        self._world.at(FAULT_MS, setattr, self._machine.disk, "slowness", 1.0)

    def _isolate_from(self, others: list[str]) -> None:
        self._silence([pair for to in others for pair in ((self.name, to), (to, self.name))])

    def _silence(self, routes: list[tuple[str, str]]) -> None:
        for route in routes:
            self._network.silence(*route)
            self._world.at(FAULT_MS, self._network.unsilence, *route)
            for connection in self._network.between(*route):
                connection.time_out_if_silent(SHAPE.timing.idle_timeout_ms)


FAULTS = tuple(name for name in vars(SickNode) if not name.startswith("_"))


class Run:
    """One of FAULTS under load and, through a healthy node, one of the changes."""

    def __init__(self, seed: int, fault: str, change: str = "", sick: int | None = None) -> None:
        """`sick` is the faulty node's position among the first members."""
        self.shape = SHAPES.get(change, SHAPE)
        simulate = RegionSimulation if self.shape.regions else Simulation
        self._simulation = simulate(seed, self.shape)
        self._simulation.reads_together = True
        self._world, self._cluster = self._simulation.world, self._simulation.cluster
        self._rng = self._world.rng("load")
        self._fault, self._change, self._position = fault, change, sick
        self._begins_ms = 0.0
        for name, machine in self._cluster.machines.items():
            # Otherwise a spare counts as a founder, and restarts when it joins.
            machine._bootstrapped = name not in self._cluster.topology.members
        if change == "users":
            security = SecurityConfig(tls=TlsConfig(), authorization="permissive")
            self._cluster.config = replace(self._cluster.config, security=security)
        self._failures: list[Failure] = []
        self._increments: Counter[tuple[str, str]] = Counter()

    def find_failures(self) -> list[Failure]:
        """Return the requests that failed before, during and just after the fault."""
        is_ready = RingChange.is_ready
        with pytest.MonkeyPatch.context() as patch:
            # Stands for a copy that outlasts the fault's first seconds.
            patch.setattr(
                RingChange, "is_ready", lambda *args: self._has_copied() and is_ready(*args)
            )
            self._simulation.run(self._run)
        return self._failures

    def _has_copied(self) -> bool:
        return not 0 < self._world.now - self._begins_ms + HEALTHY_MS < HEALTHY_MS + COPY_MS

    async def _run(self, simulation: Simulation, admin: Database) -> None:
        world, members = self._world, self._cluster.topology.members
        local = [each for each in members if self._cluster.config.node(each).region in ("", "eu")]
        seeds = {each: self._cluster.config.node(each).seed for each in local}
        name = self._rng.choice(local) if self._position is None else local[self._position]
        async with AsyncExitStack() as stack:
            services = {each: NodeService(simulation, each) for each in local}
            for service in services.values():
                await service.start(stack)
            db, restricted = [
                await stack.enter_async_context(connect(*seeds.values())) for _ in range(2)
            ]
            restricted.transactions.use_nodes()
            requests = await _build_requests(db, restricted)
            sick = SickNode(simulation, name, services[name].process)
            if self._change in ABSENT_NEWCOMERS:
                self._cluster.machines[NEWCOMER].kill()
            if self._change == "absent join":
                await _join(admin, self._cluster)
                await simulation.passing(ABSENT_MS + HEALTHY_MS)
            self._begins_ms = world.now + HEALTHY_MS
            world.at(HEALTHY_MS, getattr(sick, self._fault))
            changes = CHANGES | {"absent replacement": partial(_replace, name)}
            async with asyncio.TaskGroup() as tasks:
                if self._change in changes:
                    healthy = next(seed for each, seed in seeds.items() if each != name)
                    tasks.create_task(self._make_change(changes[self._change], healthy, requests))
                tasks.create_task(self._send_at_onset(requests, tasks))
                await self._send_load(requests, tasks)
            await self._check_increments(db)
            if self._change in ABSENT_NEWCOMERS:
                self._cluster.machines[NEWCOMER].start()
            if self._change in (*RING_CHANGES, *ABSENT_NEWCOMERS):
                assert self._cluster.topology.moved, "the change never began"
                await simulation.until(lambda: not self._cluster.topology.is_joint)

    async def _send_load(self, requests: dict[str, Request], tasks: asyncio.TaskGroup) -> None:
        named, numbers = list(requests.items()), count()
        while self._world.now < self._begins_ms + FAULT_MS + HEALED_MS:
            # Keys are used in turn, so that no request conflicts with another.
            tasks.create_task(self._send(*self._rng.choice(named), str(next(numbers) % KEYS)))
            await self._simulation.passing(self._rng.uniform(0, 2 * GAP_MS))

    async def _send_at_onset(self, requests: dict[str, Request], tasks: asyncio.TaskGroup) -> None:
        """Send the writes that are hardest to repeat before any client can have noticed."""
        for at_ms, names in ONSET.items():
            await self._simulation.passing(self._begins_ms + at_ms - self._world.now)
            for name, number in product(names, range(ONSET_KEYS)):
                tasks.create_task(self._send(name, requests[name], f"{name} {at_ms} {number}"))

    async def _send(self, name: str, request: Request, key: str) -> None:
        at_ms = self._world.now - self._begins_ms
        is_regional = bool(self.shape.regions) and name in RESTRICTED_WRITES
        from_ms = UNSAFE_MS[0] - is_regional * FIRST_REQUEST_MS
        if (name == "counter add" or is_regional) and from_ms < at_ms < UNSAFE_MS[1]:
            return
        try:
            await request(key)
        except DynamoError as error:
            self._failures.append(Failure(name, round(at_ms), error))
        else:
            self._increments[name, key] += 1

    async def _check_increments(self, db: Database) -> None:
        """Each acknowledged increment counts once."""
        readers: dict[str, Request] = {
            "counter add": lambda key: db.table("counters").counter(key).get(),
            "restricted update": db.transactions.table("tallies").get,
        }
        for (name, key), sent in self._increments.items():
            if name in readers and not self._failures:
                assert await readers[name](key) == sent, f"{name} of {key!r}"

    async def _make_change(self, make: Change, seed: str, requests: dict[str, Request]) -> None:
        """Begin in the fault's first seconds or, for the ring, perhaps shortly before it."""
        at_ms = self._rng.choice((-HEALTHY_MS / 2, self._rng.uniform(0, COPY_MS / 2)))
        at_ms = abs(at_ms) if self._change not in RING_CHANGES else at_ms
        await self._simulation.passing(HEALTHY_MS + at_ms)

        async def change(_: str) -> None:
            async with connect(seed) as db:
                await make(db, self._cluster)

        await self._send(self._change, change, "")
        # A joining node has no links yet.
        await asyncio.gather(*(self._send(*each, each[0]) for each in requests.items()))


async def _change_tables(db: Database, cluster: Cluster) -> None:
    await db.create_table("unrelated")
    await db.alter_table("session", ttl="1d")
    await db.drop_table("unrelated")
    await db.transactions.create_table("invoices")
    await db.transactions.drop_table("invoices")


async def _change_users(db: Database, cluster: Cluster) -> None:
    await db.security.create_role("clerk")
    await db.security.grant("clerk", "write", "cart")
    await db.security.create_user("shop", roles=["clerk"])
    await db.security.revoke("clerk", "write", "cart")


async def _join(db: Database, cluster: Cluster) -> None:
    joiner = MemberFaults(cluster).describe_joiner(NEWCOMER)
    assert (await db.change_members("join", *joiner)).verdict == "won"


async def _replace(node: NodeId, db: Database, cluster: Cluster) -> None:
    joiner = MemberFaults(cluster).describe_joiner(NEWCOMER)
    assert (await db.change_members("replace", node, *joiner)).verdict == "won"


async def _leave(db: Database, cluster: Cluster) -> None:
    assert (await db.change_members("leave", "n4")).verdict == "won"


async def _resize(db: Database, cluster: Cluster) -> None:
    await db.alter_table("ledger", n=4)


RING_CHANGES = {"join": _join, "leave": _leave, "resize": _resize}
CHANGES = {"tables": _change_tables, "users": _change_users, **RING_CHANGES}


async def _build_requests(db: Database, restricted: Database) -> dict[str, Request]:
    info = await db.transactions.create_table("orders", indexes=[Index("by-shelf", "shelf")])
    orders, served = db.transactions.table(info), restricted.transactions.table(info)
    tallies = restricted.transactions.table(await db.transactions.create_table("tallies"))
    ledger, counters, cart = db.strong("ledger"), db.table("counters"), db.table("cart")

    def transact(client: Database, key: str) -> Awaitable[object]:
        table = client.transactions.table(info)
        actions = [Action(table, key + side, lambda _: {"shelf": key}) for side in "ab"]
        return client.transactions.write(actions)

    requests: dict[str, Request] = {
        "counter add": lambda key: counters.counter(key).add(1),
        "counter get": lambda key: counters.counter(key).get(),
        "set add": lambda key: counters.set(f"set {key}").add(1),
        "strong get": ledger.get,
        "strong put": lambda key: ledger.put(key, 1),
        "strong update": lambda key: ledger.update(key, lambda old: (old or 0) + 1),
        "transactional get": orders.get,
        "transactional put": lambda key: orders.put(key, {"shelf": key}),
        "index query": lambda key: drain(orders.query_index("by-shelf", key)),
        "transaction": partial(transact, db),
        "restricted get": served.get,
        "restricted put": lambda key: served.put(key, {"shelf": key}),
        "restricted update": lambda key: tallies.update(key, lambda old: (old or 0) + 1),
        "restricted transaction": partial(transact, restricted),
    }
    for table in map(db.table, [each.name for each in TABLES]):
        requests[f"{table.name} get"] = table.get
        requests[f"{table.name} put"] = lambda key, table=table: table.put(key, 1)
    for name, table in {"cart": cart, "strong": ledger, "transactional": orders}.items():
        requests[f"{name} query"] = lambda key, table=table: drain(table.query(key))
        requests[f"{name} scan"] = lambda key, table=table: drain(table.scan(limit=SCAN_LIMIT))
        requests[f"{name} batch get"] = partial(_get_batch, table)
    for name, table in {"cart": cart, "strong": ledger}.items():
        requests[f"{name} batch put"] = partial(_put_batch, table)
    return requests


async def _get_batch(table: Any, key: str) -> None:
    await check_batch(table.batch_get([key + side for side in "xyz"]))


async def _put_batch(table: Any, key: str) -> None:
    await check_batch(table.batch_put([(key + side, 1) for side in "xyz"]))
