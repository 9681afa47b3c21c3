"""A leaver's hint may be the only copy of a write. It outlives the leaver, but not a delete."""

import asyncio
from dataclasses import replace

import pytest
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.messages.admin.commands import LeaveNode
from dynamo.model.types import NodeId, TableId
from dynamo.model.workers import node_of
from dynamo.repair.handoff.leaver import LeaverHandover
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo.toolkit.health import leavers
from dynamo.toolkit.health.diagnosis import diagnose
from dynamo_client import Database, Unavailable
from dynamo_client.cli.cluster_report import fetch_cluster
from dynamo_client.cli.member_change import wait_for_completion
from dynamo_client.cli.member_plan import show_plan

pytestmark = pytest.mark.slow

NOTES = TableConfig("notes", TableId(1), 1, 1, 1, "lww", sloppy=True)
PLAIN = ScenarioConfig(nodes=4, spares=1, partitions=8, tables=(NOTES,), limit_ms=200_000)
REGIONAL = PLAIN._replace(
    nodes=8, regions=("us", "eu"), tables=(replace(NOTES, regions=(("us", 1), ("eu", 1))),)
)
SHAPES = {"plain": PLAIN, "workers": PLAIN._replace(workers=2), "regions": REGIONAL}
KEYS = [f"k{number}" for number in range(24)]


def is_found(result) -> bool:
    """An item whose only owner is down cannot be read."""
    return not isinstance(result, Unavailable) and result.found


class Outage:
    """One node is away, and the node with the most hints for it is being replaced."""

    def __init__(self, simulation: Simulation, db: Database) -> None:
        self.simulation = simulation
        self.cluster = simulation.cluster
        self.db = db
        self.prefix = "us" if self.cluster.topology.ring.regions else "n"
        self.absent = NodeId(f"{self.prefix}2")

    def list_machines(self, node: NodeId) -> list:
        return [each for name, each in self.cluster.machines.items() if node_of(name) == node]

    def count_hints(self, node: NodeId) -> int:
        return sum(at.process.kernel.hints.count() for at in self.list_machines(node) if at.process)

    async def begin(self) -> None:
        await self.store_hints()
        await self.replace_leaver()

    async def store_hints(self) -> None:
        for machine in self.list_machines(self.absent):
            machine.kill()
        await self.simulation.passing(1000)
        for key in KEYS:
            await self.db.table("notes").put(key, 1)
        self.leaver = max(map(node_of, self.cluster.topology.members), key=self.count_hints)
        assert self.count_hints(self.leaver)

    async def replace_leaver(self) -> None:
        successor = MemberFaults(self.cluster).describe_joiner(NodeId(f"{self.prefix}5"))
        assert (await self.db.change_members("replace", self.leaver, *successor)).verdict == "won"

    async def end(self) -> None:
        for machine in self.list_machines(self.absent):
            if machine.process is None:
                machine.start()
        members = {*map(node_of, self.cluster.topology.members)}
        await self.simulation.passing(1000)
        await self.simulation.until(lambda: not any(map(self.count_hints, members)))

    async def list_found(self) -> list[str]:
        items = await self.db.table("notes").batch_get(KEYS)
        return [key for key, item in zip(KEYS, items, strict=True) if is_found(item)]


@pytest.mark.parametrize("shape", SHAPES)
def test_the_writes_survive_the_leaver(shape: str) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        outage = Outage(simulation, db)
        await outage.begin()
        await simulation.until(lambda: not simulation.cluster.topology.is_joint)
        for machine in outage.list_machines(outage.leaver):
            machine.kill()
        await simulation.passing(2000)
        assert await outage.list_found() == KEYS, "sloppy reads miss the copies"
        await outage.end()
        assert await outage.list_found() == KEYS

    Simulation(0, SHAPES[shape]).run(scenario)


@pytest.mark.parametrize("shape", SHAPES)
def test_plan_wait_and_doctor_name_a_leaver_that_cannot_hand_over(
    shape: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The nodes behave as if no other node could take the hints."""
    monkeypatch.setattr(LeaverHandover, "_is_absent", lambda *_: False)
    monkeypatch.setattr(leavers, "count_nodes", lambda _: 0)

    async def scenario(simulation: Simulation, db: Database) -> None:
        outage = Outage(simulation, db)
        await outage.store_hints()
        remedy = f"Start or replace {outage.absent}, or restore the nodes that are down or full."
        plan = await show_plan(db, LeaveNode(outage.leaver))
        assert sum(remedy in note for note in plan.notes) == 1
        await outage.replace_leaver()
        await simulation.passing(3000)
        findings = diagnose(await fetch_cluster(db)).findings
        assert remedy in [finding.remedy for _, finding in findings]
        waiting = asyncio.create_task(wait_for_completion(db))
        await simulation.passing(3000)
        assert remedy in " ".join(capsys.readouterr().err.split())
        await outage.end()
        await waiting

    Simulation(0, SHAPES[shape]).run(scenario)


def test_a_kept_leavers_hint_does_not_undo_a_delete(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RingChange, "may_finish", lambda *_: False)

    async def scenario(simulation: Simulation, db: Database) -> None:
        outage = Outage(simulation, db)
        await outage.begin()
        await simulation.passing(3000)
        machines = outage.list_machines(outage.leaver)
        assert not any(machine.process.kernel.hints.owed() for machine in machines)
        assert (await db.change_members("cancel")).verdict == "won"
        await simulation.passing(500)
        for machine in machines:
            machine.kill()
        await outage.end()
        deleted = await outage.list_found()
        assert deleted
        for key in deleted:
            await db.table("notes").delete(key)
        await simulation.passing(8000)
        for machine in machines:
            machine.start()
        await outage.end()
        assert await outage.list_found() == [key for key in KEYS if key not in deleted]

    timing = replace(TIMING, tombstone_age_ms=3000)
    limits = Limits(retry_window_ms=2000)
    Simulation(0, PLAIN._replace(timing=timing, limits=limits)).run(scenario)
