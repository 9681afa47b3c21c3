"""Accepted losses on tables with random quorums. The dry run says which tables are rewound.

    take cursors ─▶ stop a survivor ─▶ write ─▶ lose disks or members ─▶ force ─▶ check ─▶ again

A table that is not rewound keeps every write, version, lock, cursor, log record and index. A table
that is rewound issues no number twice. No table is rewound if its W exceeds the lost members.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, redirect_stderr, suppress
from dataclasses import replace
from io import StringIO
from random import Random
from typing import NamedTuple

import pytest
from simulator.simulated_loop import Simulation
from timing.polling import pause

from dynamo.testing.cluster.world import Trace
from dynamo.testing.runner.scenario import TABLES, TIMING, ScenarioConfig
from dynamo_client import CursorTooOld, Database, Index, LeaseLost, Unavailable, connect
from dynamo_client.cli.member_change import force
from scenarios.transaction_simulation.upkeep import run_upkeep

SHAPE = ScenarioConfig(
    nodes=5,
    spares=1,
    partitions=8,
    tables=TABLES[:1],
    timing=replace(TIMING, request_timeout_ms=1000),
    limit_ms=300_000,
)
KEYS = [f"key{number}" for number in range(6)]
WAYS = LOST_DISK, TWO_LOST_DISKS, REPLACED_HOST, SHORTENED_LEAVE = (
    "a lost disk",
    "two lost disks",
    "a replaced host",
    "a leave that is cut short",
)


async def insist(request):
    """Repeat a request while the cluster is unavailable, up to the simulation's time limit."""
    while True:
        with suppress(Unavailable):
            return await request()
        await pause()


class PlainWitness:
    """Uses a table before a loss, and checks it afterwards."""

    rule = "lww"

    def __init__(self, n: int = 3, w: int = 0) -> None:
        self.n, self.w = n, w or n // 2 + 1
        self.name = f"{self.rule}-{n}-{self.w}"

    async def create(self, db: Database, **options) -> None:
        quorums = {"n": self.n, "w": self.w, "r": self.n - self.w + 1, "sloppy": False}
        await db.create_table(self.name, conflict_rule=self.rule, **(options or quorums))
        self.table = db.session().table(self.name)
        self._watch = db.table(self.name).watch

    async def begin(self) -> None:
        changes = self._watch()
        await insist(changes.begin)
        self._cursor = changes.cursor

    async def write(self, shelf: str) -> None:
        """Write each item whose owners are reachable."""
        self.value, self.written = {"shelf": shelf}, {}

        async def put(key: str) -> None:
            with suppress(Unavailable):
                self.written[key] = await self.table.put(key, self.value, timeout_ms=1500)

        await asyncio.gather(*(put(f"{shelf} {key}") for key in KEYS))

    async def check_items(self) -> None:
        for key in self.written:
            assert (await insist(lambda key=key: self.table.get(key))).value == self.value

    async def check_spared(self) -> None:
        await self.check_items()
        changes, awaited = self._watch(self._cursor), set(self.written)
        while awaited:
            awaited.discard((await insist(lambda: anext(changes))).key.decode())

    async def check_rewound(self) -> None:
        for key in self.written:  # the session does not wait for a write that is lost
            await insist(lambda key=key: self.table.get(key))
        with pytest.raises(CursorTooOld):
            await insist(lambda: anext(self._watch(self._cursor)))


class StrongWitness(PlainWitness):
    rule = "strong"

    async def create(self, db: Database, **options) -> None:
        await db.create_table(self.name, conflict_rule="strong", **(options or {"n": self.n}))
        self.table = db.strong(self.name)
        self._watch = self.table.watch

    async def begin(self) -> None:
        self._held = AsyncExitStack()
        self._lock_key = f"lock {asyncio.get_running_loop().time()}"
        lock = await self._held.enter_async_context(self.table.lock(self._lock_key, ttl="1h"))
        self._token = lock.token
        await super().begin()

    async def check_spared(self) -> None:
        await super().check_spared()
        for key, version in {**self.written, self._lock_key: self._token}.items():
            assert (await insist(lambda key=key: self.table.get(key))).version == version
        await self._held.aclose()

    async def check_rewound(self) -> None:
        await super().check_rewound()
        for key, version in self.written.items():
            assert await insist(lambda key=key: self.table.put(key, "later")) > version
        with suppress(LeaseLost):
            await self._held.aclose()


class TransactionalWitness(PlainWitness):
    rule = "transactional"

    async def create(self, db: Database, **options) -> None:
        self._tables, indexes = db.transactions, [Index("shelf", "shelf")]
        await self._tables.create_table(self.name, indexes=indexes, change_log=True, **options)
        if self.n != 3 and not options:
            await insist(lambda: db.alter_table(self.name, n=self.n))
        self.table = self._tables.table(self.name)

    async def begin(self) -> None:
        self._info = await self._describe()
        log = self._info.log
        self._positions = [await self._tables.log_position(log, at) for at in range(log.shards)]

    async def check_spared(self) -> None:
        assert await self._describe() == self._info
        assert await self._check_index() >= self.written.keys()
        awaited = set(self.written)
        while awaited := awaited - await insist(self._read_log):
            await pause()

    async def check_rewound(self) -> None:
        assert (await self._describe()).generation > self._info.generation
        while (await self._describe()).building:
            await pause()
        await self._check_index()
        with pytest.raises(CursorTooOld):
            await insist(self._read_log)

    async def _describe(self):
        return await insist(lambda: self._tables.describe_table(self.name))

    async def _check_index(self) -> set[str]:
        async def list_keys(records) -> set[str]:
            return {each.key.decode() async for each in records if each.value == self.value}

        keys, shelf = await insist(lambda: list_keys(self.table.scan())), self.value["shelf"]
        assert await insist(lambda: list_keys(self.table.query_index("shelf", shelf))) == keys
        return keys

    async def _read_log(self) -> set[str]:
        pages = [
            await self._tables.read_log(self._info.log, shard, after=position)
            for shard, position in enumerate(self._positions)
        ]
        return {record.key.decode() for page in pages for record in page.records}


class RewindPlan(NamedTuple):
    witnesses: list[PlainWitness]
    ways: list[str]


def draw_rewind_plan(seed: int) -> RewindPlan:
    rng = Random(f"{seed} rewinds")
    plain = [PlainWitness(n, w) for n, w in rng.sample([(3, 2), (3, 3), (2, 2)], 1)]
    plain.append(PlainWitness(3, 1))  # it makes every ring change wait for `force`
    strong = [StrongWitness(n) for n in rng.sample([1, 3, 4], 2)]
    transactional = [TransactionalWitness(n) for n in rng.sample([1, 3, 4], 2)]
    return RewindPlan([*plain, *strong, *transactional], rng.sample(WAYS, rng.randint(1, 2)))


class RewindScenario:
    def __init__(self, seed: int, plan: RewindPlan, trace: Trace | None = None) -> None:
        self._plan, self.counts = plan, Counter[str]()
        self.simulation = Simulation(seed, SHAPE)
        self.simulation.reads_together, self.simulation.world.trace = True, trace
        self._cluster, self._rng = self.simulation.cluster, self.simulation.world.rng("losses")

    def run(self) -> None:
        """Raises an ExceptionGroup, or TimeoutError if a table never recovers."""
        with redirect_stderr(StringIO()):
            self.simulation.run(self._run)

    async def _run(self, simulation: Simulation, _: Database) -> None:
        seeds = [node.seed for node in self._cluster.config.nodes[: SHAPE.nodes]]
        async with run_upkeep(simulation, Counter()), connect(*seeds, timeout_ms=2000) as db:
            for witness in self._plan.witnesses:
                await witness.create(db)
                await simulation.until(self._cluster.is_quiet)
            for way in self._plan.ways:
                await self._go_back(db, way)
                self.counts[f"ways back: {way}"] += 1

    async def _go_back(self, db: Database, way: str) -> None:
        witnesses, machines = self._plan.witnesses, self._cluster.machines
        count = 2 if way == TWO_LOST_DISKS else 1
        behind, *lost = self._rng.sample(self._cluster.topology.members, 1 + count)
        await asyncio.gather(*(each.begin() for each in witnesses))
        machines[behind].kill()
        await asyncio.gather(*(each.write(way) for each in witnesses))
        for node in lost:
            machines[node].lose_disk()
        machines[behind].start()
        named = await self._prepare(db, way, lost)
        effects = (await force(db, named, yes=False)).json["effects"]
        while (await insist(lambda: force(db, named, yes=True))).status:
            await self.simulation.passing(100)  # another epoch came first
        await self.simulation.until(self._cluster.is_quiet)
        for witness in witnesses:
            if effects[witness.name]:
                # With several values of N, the new owners' copies are uncertain (`find_losses`).
                assert witness.w <= count or way == SHORTENED_LEAVE, witness.name
                await witness.check_rewound()
            elif count >= witness.n and witness.rule == "lww":
                # The loss of N members' logs ends a cursor by itself (`model.cursor_progress`).
                await witness.check_items()
            else:
                await witness.check_spared()
            verdict = "rewound" if effects[witness.name] else "spared"
            self.counts[f"{verdict} tables: {witness.rule}"] += 1

    async def _prepare(self, db: Database, way: str, lost: list[str]) -> list[str]:
        """Do what precedes `member force`, and return the members that it must name."""
        await self.simulation.passing(2000)
        if way in (LOST_DISK, TWO_LOST_DISKS):
            for node in lost:  # after the command, so that it finds them missing
                self.simulation.world.at(1500, self._cluster.machines[node].start)
            return lost
        spare = self._cluster.config.nodes[-1]
        successor = spare.name, spare.name, "", 1.0, spare.address, spare.port
        command = ("replace", *lost, *successor) if way == REPLACED_HOST else ("leave", *lost)
        while (await insist(lambda: db.change_members(*command))).verdict != "won":
            await self.simulation.passing(100)
        await self.simulation.passing(self._rng.uniform(0, 500) + 1000 * (way == REPLACED_HOST))
        return lost if way == REPLACED_HOST else []
