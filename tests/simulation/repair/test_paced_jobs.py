"""Jobs end, and removal keeps pace, at the governor's lowest share beside clients."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from itertools import count

import pytest
from simulator.simulated_loop import Simulation

from dynamo.config import TableConfig
from dynamo.kernel import pages
from dynamo.limits import NodeLimits
from dynamo.model.keys import HINT_PREFIX
from dynamo.model.types import TableId
from dynamo.pacing import Governor
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig

pytestmark = pytest.mark.slow

TABLES = (
    TableConfig("plain", TableId(1), 3, 2, 2, "lww", sloppy=False),
    TableConfig("strong", TableId(2), 3, conflict_rule="strong"),
    TableConfig("load", TableId(3), 3, 2, 2, "lww", sloppy=False),
)
SHAPE = ScenarioConfig(
    nodes=3,
    spares=0,
    tables=TABLES,
    partitions=4,
    timing=replace(TIMING, exchange_interval_ms=200, tombstone_age_ms=300),
)


@pytest.fixture(autouse=True)
def lowest_share(monkeypatch):
    def find_share(_, pace):
        return max(NodeLimits.background_share_min, pace.share_min)

    monkeypatch.setattr(Governor, "find_share", find_share)


def read_rows(simulation, name):
    store = simulation.cluster.machines[name].process.kernel.state.store
    return dict(store.scan(b"", HINT_PREFIX, 1 << 20))


@asynccontextmanager
async def writing(simulation, db):
    async def write():
        while True:
            await db.table("load").put("k", 1)
            await simulation.passing(10)

    task = asyncio.create_task(write())
    yield
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.mark.parametrize("kind", ["plain", "strong"])
def test_expiry_and_tombstone_gc_keep_pace_with_the_writes(kind):
    """An item stays for under two seconds, so each store levels off at the writes of that time."""

    async def scenario(simulation, db):
        table = db.strong(kind) if kind == "strong" else db.table(kind)
        keys, sizes = count(), []
        for _ in range(60):
            puts = [table.put(f"k{next(keys)}", 1, ttl=1) for _ in range(20)]
            await asyncio.gather(simulation.passing(100), *puts)
            sizes.append(max(len(read_rows(simulation, name)) for name in ("n1", "n2", "n3")))
        assert all(each.process.core.governor.has_clients for each in simulation.cluster.members())
        assert max(sizes[45:]) <= 1.15 * max(sizes[30:45]) < next(keys) / 2
        await simulation.until(lambda: not read_rows(simulation, "n1"))

    Simulation(0, SHAPE).run(scenario)


@pytest.mark.parametrize("has_lost_disk", [False, True], ids=["catch-up", "rebuild"])
def test_a_returning_node_gets_every_item(has_lost_disk, monkeypatch):
    rests, split = [], pages._split_page
    monkeypatch.setattr(pages, "_split_page", lambda page: rests.append(split(page)) or rests[-1])

    async def scenario(simulation, db):
        machine, items = simulation.cluster.machines["n3"], [(f"k{at}", at) for at in range(200)]
        machine.lose_disk() if has_lost_disk else machine.kill()
        await simulation.passing(1000)
        for table in db.table("plain"), db.strong("strong"):
            await table.batch_put(items, timeout_ms=5000)
        expected = read_rows(simulation, "n1")
        assert len(expected) == 2 * len(items)
        async with writing(simulation, db):
            machine.start()
            await simulation.until(machine.is_serving)
            await simulation.until(lambda: read_rows(simulation, "n3").keys() > expected.keys())

    Simulation(0, SHAPE).run(scenario)
    assert any(rest for _, rest in rests) == has_lost_disk, "pages are merged in several steps"
