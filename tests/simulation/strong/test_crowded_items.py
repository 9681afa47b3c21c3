"""A strong item with more concurrent writers than it has receipts."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.limits import Limits, Timing
from dynamo.model.types import TableId
from dynamo.strong import proposers
from dynamo.strong.receipts import RECEIPT_BYTES, RECEIPTS_MAX
from dynamo.strong.register import Register, encode_register
from dynamo.testing.cluster.store import OPTIONS
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, connect
from dynamo_client._cluster.write_slots import ITEM_SLOTS_MAX

pytestmark = pytest.mark.slow

CLIENTS = 4
WRITES = ITEM_SLOTS_MAX + 50
"""Of each client."""
CONFIG = ScenarioConfig(
    nodes=3,
    spares=0,
    partitions=8,
    tables=(TableConfig("ledger", TableId(1), conflict_rule="strong"),),
    timing=Timing(),
    limits=Limits(),
    options=OPTIONS._replace(segment_bytes=1 << 20, log_bytes_max=16 << 20),
)


@pytest.mark.rotating(3)
@pytest.mark.parametrize("fault", ["none", "kill", "pause"])
@pytest.mark.parametrize("call", ["put", "increment"])
def test_each_write_is_applied_once_and_the_item_stays_small(
    call: str, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    proposed: list[Register] = []

    def record(register: Register) -> bytes:
        proposed.append(register)
        return encode_register(register)

    monkeypatch.setattr(proposers, "encode_register", record)

    async def scenario(simulation: Simulation, db: Database) -> None:
        seeds = [node.seed for node in simulation.cluster.config.nodes]
        partition = db._operations.place(TableId(1), b"k", b"").partition
        proposer = simulation.cluster.machines[db._router.owners(partition, 3)[0].node]
        async with AsyncExitStack() as stack:
            writes = []
            for _ in range(CLIENTS):
                client = await stack.enter_async_context(connect(*seeds, timeout_ms=20_000))
                write = getattr(client.strong("ledger"), call)
                writes += [write("k", 1) for _ in range(WRITES)]
            await simulation.passing(50)
            running = asyncio.gather(*writes)
            while not (proposed and proposed[-1].floor):  # until a receipt is dropped
                await simulation.passing(1)
            assert not running.done()
            if fault == "kill":
                proposer.kill()
            elif fault == "pause":
                proposer.pause()
                simulation.world.at(400, proposer.resume)
            assert sorted(await running) == [*range(1, len(writes) + 1)]
        assert (await db.strong("ledger").get("k")).version == len(writes)

    Simulation(0, CONFIG).run(scenario)
    largest = max(len(encode_register(register)) for register in proposed)
    assert largest < RECEIPTS_MAX * RECEIPT_BYTES + 1000
