"""Batches on more nodes than N, where the items have different owners."""

import asyncio
from collections import Counter
from typing import Any

import pytest
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.limits import Timing
from dynamo.messages.batch import BATCH_PUT, REPLICA_GETS, REPLICA_PUTS
from dynamo.messages.kv import GET, PUT, REPLICA_GET, REPLICA_PUT
from dynamo.messages.register_reads import REGISTER_GETS
from dynamo.model.types import TableId
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.store import OPTIONS
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, DeadlineExceeded

pytestmark = pytest.mark.slow

CONFIG = ScenarioConfig(
    nodes=12,
    spares=0,
    partitions=64,
    tables=(
        TableConfig("plain", TableId(1), conflict_rule="lww"),
        TableConfig("strong", TableId(2), conflict_rule="strong"),
    ),
    timing=Timing(),
    options=OPTIONS._replace(segment_bytes=1 << 20, log_bytes_max=16 << 20),
)
SMALL = CONFIG._replace(nodes=5, partitions=8)
KEYS = [f"k{number}" for number in range(24)]
ITEMS = [(key, key) for key in KEYS]


class Traffic:
    """Counts the messages that the nodes receive by kind, and delays those in `delays_ms`."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.counts: Counter[int] = Counter()
        self.delays_ms: dict[int, float] = {}
        deliver = Process.received

        def receive(process: Process, connection: Any, messages: Any, sent_ms: float) -> None:
            self.counts.update(message[0] for message in messages)
            for message in messages:
                if delay_ms := self.delays_ms.get(message[0]):
                    process.world.at(delay_ms, deliver, process, connection, (message,), sent_ms)
                else:
                    deliver(process, connection, (message,), sent_ms)

        patch.setattr(Process, "received", receive)


@pytest.fixture
def traffic(monkeypatch: pytest.MonkeyPatch) -> Traffic:
    return Traffic(monkeypatch)


def test_a_batch_takes_few_messages_and_survives_a_frozen_node(traffic: Traffic) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        plain, strong, counts = db.table("plain"), db.strong("strong"), traffic.counts
        await strong.batch_put(ITEMS)
        await simulation.passing(2000)
        counts.clear()
        await plain.batch_put(ITEMS)
        await simulation.passing(50)
        assert counts[BATCH_PUT] + 2 * counts[REPLICA_PUTS] <= 70
        assert [item.value for item in await plain.batch_get(KEYS, r=3)] == KEYS
        assert counts[REPLICA_GETS] <= CONFIG.nodes
        assert [item.value for item in await strong.batch_get(KEYS)] == KEYS
        assert counts[REGISTER_GETS] <= 2 * CONFIG.nodes
        assert not counts.keys() & {GET, PUT, REPLICA_GET, REPLICA_PUT}
        simulation.cluster.machines["n1"].pause()
        for table in plain, strong:
            await table.batch_put([(key, "new") for key in KEYS])
            assert {item.value for item in await table.batch_get(KEYS)} == {"new"}

    Simulation(0, CONFIG).run(scenario)


def test_a_batch_that_is_queued_at_a_healthy_node_is_not_repeated(traffic: Traffic) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        traffic.delays_ms[BATCH_PUT] = 700
        (context,) = await db.table("plain").batch_put(ITEMS[:1], timeout_ms=5000)
        assert type(context) is bytes
        assert (traffic.counts[BATCH_PUT], traffic.counts[PUT]) == (1, 0)

    Simulation(0, SMALL).run(scenario)


def test_ignored_reads_without_a_spare_owner_are_repeated_in_time(traffic: Traffic) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.table("plain").batch_put(ITEMS)
        traffic.delays_ms[REPLICA_GETS] = 60_000
        found = await db.table("plain").batch_get(KEYS, r=3, timeout_ms=1000)
        assert [item.value for item in found] == KEYS

    Simulation(0, SMALL).run(scenario)


@pytest.mark.parametrize("name", ["plain", "strong"])
def test_a_timeout_names_only_the_items_own_owners(name: str) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table = db.strong(name) if name == "strong" else db.table(name)
        await table.batch_put(ITEMS)
        for machine in simulation.cluster.machines.values():
            machine.pause()
        gets = [table.get(key, timeout_ms=20) for key in KEYS]
        errors = await asyncio.gather(*gets, return_exceptions=True)
        errors += await table.batch_get(KEYS, timeout_ms=20)
        for error in errors:
            assert isinstance(error, DeadlineExceeded)
            assert (error.failure.needed, error.failure.got) == (2, 0)
            assert len(error.failure.causes) in (2, 3)

    Simulation(0, SMALL).run(scenario)
