"""Any sequence of membership commands, wise or not, beside dead and rebooting nodes.

writers and stream consumers run throughout
random commands and faults ─▶ the stopped nodes return ─▶ follow `doctor` ─▶ read everything
"""

import asyncio
from collections import Counter
from contextlib import redirect_stderr, suppress
from dataclasses import replace
from io import StringIO
from itertools import count
from random import Random

import pytest
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.membership.reconfiguration import change, manager, newcomers
from dynamo.messages.admin.commands import (
    CancelChange,
    LeaveNode,
    ListedNode,
    ReplaceNode,
    SetMembers,
)
from dynamo.messages.kv import DIFFERENCE_SCAN, REPLICA_SCAN
from dynamo.model.workers import node_of, one_per_node
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.world import Trace
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo_client import CursorTooOld, Database, Unavailable, connect
from dynamo_client.cli import member_change
from scenarios.operator_simulation.commands import Operator
from scenarios.operator_simulation.properties import UNANNOUNCED, Properties, require
from scenarios.operator_simulation.start_settings import report_start_settings
from scenarios.rewind_simulation import insist

TABLES = (
    TableConfig("plain", 1, 3, 2, 2, "lww", sloppy=False),
    TableConfig("ledger", 2, 3, 2, 2, "strong"),
)
OTHER_TABLES = (
    TableConfig("sloppy", 3, 3, 2, 2, "lww"),
    TableConfig("fast", 3, 3, 3, 1, "lww", sloppy=False),
    TableConfig("single", 3, 1, 1, 1, "strong"),
    TableConfig("safe", 3, 3, 1, 3, "lww", sloppy=False),
)
SHORTER_WAITS = (
    (newcomers, "ABSENT_MS", 600.0),
    (newcomers, "URGENT_MS", 300.0),
    (change, "HANDOVER_MS", 300.0),
    (change, "LEAVER_TIMEOUT_MS", 2000.0),
    (change, "CONSUMER_PAUSE_MS", 1500.0),
    (manager, "CONSUMER_PAUSE_MS", 1500.0),
    (member_change, "SHRINK_TIMEOUT_MS", 1000),
)
STEPS, DOCTOR_ROUNDS, SETTLE_MS = 8, 8, 6000
SCAN_MS = 500
"""Each page of a copy takes up to this long, so that commands find changes half done."""


def is_shrinking(seed: int) -> bool:
    """Return whether a seed begins with the failures that leave an operator the fewest choices."""
    return seed % 9 in (0, 7, 8)


def draw_shape(seed: int) -> ScenarioConfig:
    rng = Random(f"{seed} operators")
    nodes, spares, workers = rng.choice([(3, 3, 1), (3, 4, 1), (4, 3, 1), (5, 2, 1), (3, 2, 2)])
    if is_shrinking(seed):
        nodes, spares, workers = rng.choice([(4, 1, 1), (5, 1, 1), (5, 1, 1), (6, 1, 1), (4, 1, 2)])
    return ScenarioConfig(
        nodes=nodes,
        spares=spares,
        workers=workers,
        partitions=8,
        tables=(*TABLES, *rng.sample(OTHER_TABLES, rng.randint(0, 1))),
        timing=replace(TIMING, request_timeout_ms=1000, exchange_interval_ms=1000),
        limit_ms=200_000,
    )


class OperatorScenario:
    def __init__(self, seed: int, trace: Trace | None = None) -> None:
        self.simulation, self.counts = Simulation(seed, draw_shape(seed)), Counter[str]()
        self.simulation.reads_together, self.simulation.world.trace = True, trace
        self._cluster, self._rng = self.simulation.cluster, self.simulation.world.rng("operator")
        self._properties = Properties(self._cluster)
        self._operator = Operator(self._cluster, self._properties, self.counts)
        self._delivered = {table.name: set() for table in self._cluster.config.tables}
        """By table, while its stream runs."""
        self._is_writing = True
        self._is_shrinking = is_shrinking(seed)
        self._choices = self.simulation.world.rng("operator's resources")

    def run(self) -> None:
        """Raises Violation, or TimeoutError if the cluster never recovers."""
        with pytest.MonkeyPatch.context() as patch, redirect_stderr(StringIO()):
            for module, name, ms in SHORTER_WAITS:
                patch.setattr(module, name, ms)
            self._slow_down_copies(patch)
            report_start_settings(self._cluster, patch)
            self._properties.watch_transfers(patch)
            try:
                self.simulation.run(self._run)
            except ExceptionGroup as group:
                raise group.exceptions[0] from None

    async def _run(self, simulation: Simulation, _: Database) -> None:
        seeds = [node.seed for node in self._cluster.config.nodes]
        async with connect(*seeds, timeout_ms=1000) as db, asyncio.TaskGroup() as tasks:
            consumers = []
            for name in [*self._delivered]:
                await (changes := self._open(db, name).watch()).begin()
                consumers.append(tasks.create_task(self._consume(name, changes)))
                await asyncio.gather(*(self._put(db, name, f"first{at}") for at in range(16)))
                tasks.create_task(self._write(db, name))
            if self._is_shrinking:
                await self._shrink_and_lose_hosts()
            else:
                await self._commit_list()
            for _ in range(self._choices.randint(0, 2) if self._is_shrinking else STEPS):
                await simulation.passing(self._rng.uniform(0, self._rng.choice((100, 1000, 2500))))
                await self._draw_step()()
            self._is_writing = False
            await self._repair()
            await self._check(db)
            for consumer in consumers:
                consumer.cancel()

    def _draw_step(self):
        commands = self._commit_list, self._cancel, self._leave, self._replace, self._force
        faults = self._reboot, self._destroy
        is_calm = all(self._cluster.accepting(name) for name in self._cluster.topology.members)
        weights = (2, 1, 1, 0.5, 0.5, 3, 3) if is_calm else (1, 1, 2, 2, 4, 1, 1)
        return self._rng.choices((*commands, *faults), weights)[0]

    # Commands

    async def _commit_list(self) -> None:
        rng, config = self._rng, self._cluster.config
        known = [node.name for node in config.nodes]
        members, spares = (
            one_per_node(self._cluster.topology.ring.names),
            self._operator.list_spares(),
        )
        names = rng.choice(([*members, *spares], rng.sample(known, rng.randint(3, len(known)))))
        nodes = [
            ListedNode(
                self._operator.describe_node(
                    name,
                    rng.choice((1.0,) * 6 + (2.0, 0.0)),
                    self._choices.choice((name, name, f"{name}-renamed")),
                ),
                workers=rng.randint(1, config.node(name).workers),
            )
            for name in names
        ]
        await self._operator.commit(SetMembers((*nodes,), (*sorted({*known} - {*names}),)))

    async def _cancel(self) -> None:
        await self._operator.commit(CancelChange())

    async def _leave(self) -> None:
        await self._operator.commit(LeaveNode(self._choose_member()))

    async def _replace(self) -> None:
        if spares := self._operator.list_spares():
            successor = self._operator.describe_node(self._rng.choice(spares))
            await self._operator.commit(ReplaceNode(self._choose_member(), successor))

    async def _force(self) -> None:
        down = self._list_down()
        await self._operator.force(self._rng.sample(down, self._rng.randint(0, len(down))))

    def _choose_member(self) -> str:
        members = one_per_node(self._cluster.topology.members)
        return self._rng.choice([*members, *3 * self._list_down()])

    def _list_down(self) -> list[str]:
        members = self._cluster.topology.members
        return [*one_per_node(name for name in members if not self._cluster.accepting(name))]

    # Faults

    async def _shrink_and_lose_hosts(self) -> None:
        """Remove, replace or drain some nodes, and lose others before the data has moved."""
        rng, operator = self._choices, self._operator
        members = [*one_per_node(self._cluster.topology.members)]
        retired = rng.sample(members, rng.randint(1, len(members) - 3))
        staying = [name for name in members if name not in retired]
        staying += operator.list_spares()[: rng.choice((0, 0, 1))]
        drained = [name for name in retired if rng.random() < 0.3]
        nodes = [ListedNode(operator.describe_node(name)) for name in staying]
        nodes += [ListedNode(operator.describe_node(name, 0.0)) for name in drained]
        await operator.commit(SetMembers((*nodes,), (*sorted({*retired} - {*drained}),)))
        await self.simulation.passing(rng.uniform(0, 300))
        for node in rng.sample(staying, min(rng.choice((1, 2, 2)), len(members) - 3)):
            for machine in self._select_victim(node, loses_disk=True):
                machine.kill()
                machine.die()

    async def _reboot(self) -> None:
        away_ms = self._rng.uniform(200, 3000)
        for machine in self._choose_victim(loses_disk=False):
            machine.kill()
            self.simulation.world.at(away_ms, machine.start)

    async def _destroy(self) -> None:
        """Destroy a disk. The node may return on an empty one."""
        if self._properties.destroyed < 2:
            returns = self._rng.random() < 0.3
            for machine in self._choose_victim(loses_disk=True):
                machine.kill()  # No rule can allow for a death that nobody has noticed yet.
                machine.die()
                if returns:
                    machine.is_dead = False
                    self.simulation.world.at(300, machine.start)

    def _choose_victim(self, *, loses_disk: bool) -> list:
        node = node_of(self._rng.choice(self._cluster.topology.members))
        return self._select_victim(node, loses_disk=loses_disk)

    def _select_victim(self, node: str, *, loses_disk: bool) -> list:
        """Return a node's workers, and note the fault."""
        machines = [at for name, at in self._cluster.machines.items() if node_of(name) == node]
        self._properties.note_fault([at.name for at in machines], loses_disk=loses_disk)
        self.counts[f"operator's faults: {'death' if loses_disk else 'reboot'}"] += 1
        return machines

    def _slow_down_copies(self, patch) -> None:
        received, rng = Process.received, self.simulation.world.rng("scans")

        def delay(process, link, messages, sent_ms):
            scans = [at for at in messages if at[0] in (REPLICA_SCAN, DIFFERENCE_SCAN)]
            for scan in scans:
                self.counts["nodes: scans for differences"] += scan[0] == DIFFERENCE_SCAN
                delay_ms = rng.uniform(0, SCAN_MS)
                process.world.at(delay_ms, received, process, link, (scan,), sent_ms + delay_ms)
            if others := tuple(at for at in messages if at not in scans):
                received(process, link, others, sent_ms)

        patch.setattr(Process, "received", delay)

    # Applications

    def _open(self, db: Database, name: str):
        return db.strong(name) if self._cluster.config.table(name).is_strong else db.table(name)

    async def _put(self, db: Database, name: str, key: str) -> None:
        self._properties.attempted[name].append(key)
        with suppress(Unavailable):
            await self._open(db, name).put(key, 1)
            self._properties.acknowledged[name].append(key)

    async def _write(self, db: Database, name: str) -> None:
        for number in count():
            await self.simulation.passing(150)
            if not self._is_writing:
                return
            await self._put(db, name, f"key{number}")

    async def _consume(self, name: str, changes) -> None:
        """Keep up, but pause for longer than the shortest handover."""
        try:
            while True:
                with suppress(Unavailable):
                    while (found := await changes.poll(50)) is not None:
                        self._delivered[name].add(found.key.decode())
                await self.simulation.passing(500)
        except CursorTooOld as error:
            self.simulation.world.note(f"operator: the stream of {name} ends: {error}")
            del self._delivered[name]
            self.counts["operator's effects: ended streams"] += 1
            self._properties.check_ended_stream(name, changes.cursor, error)

    # The end

    async def _repair(self) -> None:
        for machine in self._cluster.machines.values():
            machine.start()
        await self._settle()
        committed = self._cluster.topology
        if self._properties.has_enough_survivors() and self._choices.random() < 0.7:
            self._operator.give_up_spares()
        for _ in range(DOCTOR_ROUNDS):
            if not (problems := await self._list_problems()):
                break
            await self._operator.follow(problems)
            await self._settle()
        problems = await self._list_problems()
        if not self._operator.has_spares:
            self._properties.check_way_out(self._operator.successors, problems)
        self._properties.check_repair(committed, self._operator.successors, problems)

    async def _list_problems(self) -> list[str]:
        """A change that is stuck counts, even if `doctor` is silent about it."""
        problems = await self._operator.list_problems()
        return problems or ["a change is under way"] * self._cluster.topology.is_joint

    async def _settle(self) -> None:
        """Wait for a quiet cluster, or until a dead member has had its effect."""
        await self.simulation.passing(500)
        is_stuck = any(machine.is_dead for machine in self._cluster.members())
        with suppress(TimeoutError):
            async with asyncio.timeout((1500 if is_stuck else SETTLE_MS) / 1000):
                await self.simulation.until(self._cluster.is_quiet)

    async def _check(self, db: Database) -> None:
        properties = self._properties
        properties.check_rewinds()
        for name, keys in properties.acknowledged.items():
            table = self._open(db, name)
            items = await asyncio.gather(*(insist(lambda at=at: table.get(at)) for at in keys))  # noqa: B023
            kept = properties.check_writes(
                name, {key for key, at in zip(keys, items, strict=True) if at}
            )
            for _ in range(40):
                if missed := kept - self._delivered.get(name, kept):
                    await self.simulation.passing(250)
            require(not missed, UNANNOUNCED, f"the stream of {name} skipped {missed}")
