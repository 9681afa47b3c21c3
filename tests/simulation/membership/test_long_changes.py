"""Joins, leaves, replacements and rebuilds last for hours, while tables are created and dropped."""

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from clusters.membership_cluster import N1, N2, N4, N5, MembershipCluster

from dynamo.config import NodeConfig
from dynamo.messages.kv import PUT_RESPONSE, ReplicaPage, ReplicaScan
from dynamo.model.types import NodeId, TableId
from dynamo.model.workers import node_of
from dynamo.testing.cluster.in_memory import CART, Envelope
from dynamo.testing.runner.scenario import TIMING, Scenario, ScenarioConfig
from dynamo.testing.runner.strong_scenario import StrongScenario, draw_strong_config

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
STEP_MS = 60_000.0
N6 = NodeConfig(NodeId("n6"), 7450, workers=2)
JOINER = N6.name, "", "", 1.0, N6.address, N6.port, "", N6.workers
OPTIONS: list[dict[str, Any]] = [{}, {"conflict_rule": "strong"}, {"w": 1}, {"n": 4}]
KINDS = ("tables in change", "tables in change", "lost disk", "partition", "crash", "pause")


class SlowCluster(MembershipCluster):
    """Five nodes of two workers. Each scan gets one page per `step`, and nothing else repairs."""

    def __init__(self, keys: int) -> None:
        self.delayed: list[Envelope] = []
        self.scans: dict[tuple[Any, int], tuple[Any, ...]] = {}
        self.pages: Counter[tuple[Any, ...]] = Counter()
        """How often each page was delivered."""
        self.written: list[tuple[TableId, bytes]] = []
        super().__init__(5, 16, workers=2, exchange_interval_ms=24 * HOUR_MS)
        self._validate = False
        self.config = replace(self.config, nodes=(*self.config.nodes, N6))
        self.pass_ms(3000, 500)
        self.write(CART, keys)

    def receive(self, envelope: Envelope) -> bool:
        source, to, message = envelope
        if type(message) is ReplicaScan:
            self.scans[source, message.id] = source, to, message.partition, message.after
        elif type(message) is ReplicaPage:
            if (to, message.id) in self.scans:
                self.delayed.append(envelope)
            return False
        return super().receive(envelope)

    def step(self) -> None:
        pages, self.delayed = self.delayed, []
        self.now_ms += STEP_MS
        for envelope in pages:
            if envelope.to in self.cores and self._is_awaited(envelope):
                self.pages[self.scans[envelope.to, envelope.message.id]] += 1
                super().receive(envelope)
        self.pass_ms(200, 200)

    def _is_awaited(self, page: Envelope) -> bool:
        core = self.cores[page.to]
        copies = filter(None, (core._transfers, core.kernel.components.rebuild))
        return any(each.waits_for(page.source, page.message.id) for each in copies)

    def command(self, action: str, *fields: Any) -> None:
        response = self.admin(N1, action, *fields)
        assert response.verdict == "won", response.text

    def write(self, table: TableId, count: int) -> None:
        for _ in range(count):
            key = b"key-%d" % len(self.written)
            response = self.ask(N2, self.put_message(key, b"value")._replace(table=table))
            assert response.kind == PUT_RESPONSE, response
            self.written.append((table, key))

    def begin(self, operation: str) -> None:
        lost = [name for name in self.cores if node_of(name) == N5]
        for name in lost if operation in ("replace", "rebuild") else ():
            self.stop(name)
        if operation == "rebuild":
            for name in lost:
                self.lose_disk(name, self.cores[N1].topology)
        elif operation == "leave":
            self.command("leave", N5)
        else:
            for worker in N6.list_workers():
                self.add(worker.name)
            self.command(operation, *[N5] * (operation == "replace"), *JOINER)
        self.pass_ms(6000, 500)

    def is_copying(self) -> bool:
        cores = [
            self.cores[name] for name in self.cores[N1].topology.ring.names if name in self.cores
        ]
        return any(core.topology.is_joint or core.kernel.missing_partitions() for core in cores)

    def assert_every_owner_has_every_item(self) -> None:
        topology = self.cores[N1].topology
        sizes = {table.id: table.n for table in topology.schema.tables}
        for table, key in self.written:
            partition, stored = self.place(key, table)
            for owner in topology.ring.preference_list(partition, sizes[table]):
                assert self.stores[owner].get(stored), f"{owner} lacks {key!r} of table {table}"


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.replica.replica.PAGE_BYTES_MAX", 1)
    monkeypatch.setattr("dynamo.repair.recovery.rebuild.IDLE_SCANS_MAX", 1)
    monkeypatch.setattr("dynamo.repair.recovery.rebuild.SCANS_MAX", 1)


@pytest.mark.rotating
@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("operation", ["join", "leave", "replace", "rebuild"])
def test_no_page_is_copied_twice_in_hours_of_table_changes(operation: str) -> None:
    cluster = SlowCluster(keys=400)
    cluster.begin(operation)
    began_ms, number = cluster.now_ms, 0
    while cluster.is_copying():
        assert cluster.now_ms - began_ms < 12 * HOUR_MS, "the copy makes no progress"
        if number < len(OPTIONS):
            cluster.command("create table", f"new-{number}", OPTIONS[number])
            if not (table := cluster.cores[N1].topology.schema.tables[-1]).is_strong:
                cluster.write(table.id, 10)
        elif number % 2:
            cluster.command("drop table", "scratch")
        else:
            cluster.command("create table", "scratch", {})
        number += 1
        for _ in range(20):  # less than one source's share of a partition takes
            cluster.step()
    assert cluster.now_ms - began_ms > 2 * HOUR_MS
    assert max(cluster.pages.values()) == 1
    cluster.assert_every_owner_has_every_item()


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_joining_node_restarts_after_missing_several_table_changes(loses_disk: bool) -> None:
    cluster = SlowCluster(keys=40)
    cluster.begin("join")
    first = cluster.cores[N1].topology

    def count_copied() -> int:
        return cluster.cores[N6.name].kernel.status()["transfers"]["copied"]

    while count_copied() < 2:
        cluster.step()
    cluster.command("create table", "wide", {"n": 5})
    cluster.write(cluster.cores[N1].topology.schema.table("wide").id, 20)
    cluster.stop(N6.name)
    cluster.command("drop table", "session")
    cluster.command("create table", "other", {})
    (cluster.lose_disk if loses_disk else cluster.start)(N6.name, first)
    cluster.settle()
    assert cluster.epochs()[N6.name] == first.epoch + 3
    assert count_copied() == (0 if loses_disk else 2)
    for _ in range(120):
        if cluster.is_copying():
            cluster.step()
    assert not cluster.is_copying()
    cluster.assert_every_owner_has_every_item()


def test_a_new_table_of_one_replica_does_not_wait_for_the_dead_node() -> None:
    cluster = SlowCluster(keys=20)
    cluster.begin("replace")
    cluster.command("create table", "single", {"n": 1})
    cluster.pass_ms(200)
    assert "blockers" not in cluster.cores[N4].kernel.status()["change"]
    for _ in range(15):
        cluster.step()
    assert not cluster.is_copying()


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 8))]
)
def test_guarantees_hold_while_tables_and_members_change_under_faults(seed: int) -> None:
    timing = replace(TIMING, exchange_interval_ms=5000)
    plain = ScenarioConfig(nodes=5, keys=40, kinds=KINDS, timing=timing, deaths=seed % 2)
    strong = draw_strong_config(seed)._replace(nodes=5, kinds=KINDS)
    for scenario in Scenario(seed, plain), StrongScenario(seed, strong):
        assert not scenario.run().violation
