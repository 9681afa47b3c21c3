"""Paced jobs beside a client, on a model of a cluster: one queue for the CPU, and a disk."""

import asyncio
from random import Random
from statistics import quantiles
from types import SimpleNamespace

import pytest
from fakes.fixed_governor import FixedGovernor
from timing.virtual_loop import passing, run_virtually

from dynamo.operations.scheduler import ASYNCIO
from dynamo.transactions.upkeep.pacing import BACKFILL, GARBAGE, LOCAL_SCAN, Pacer

NODES, STEPS, CPU_S = 3, 1000, 0.0005
CLOCK = SimpleNamespace(now_ms=ASYNCIO.now_ms, wall_ms=ASYNCIO.now_ms)


class Model:
    def __init__(self, disk_s):
        self.disk_s, self._free_s, self._random = disk_s, 0.0, Random(0)

    async def request(self):
        now_s = ASYNCIO.now_ms() / 1000
        self._free_s = max(self._free_s, now_s) + CPU_S
        await passing(self._free_s - now_s + self.disk_s * self._random.uniform(0.75, 1.25))

    async def run(self, pacers):
        """Return the time of the pacers' jobs, and the p99 of a client beside them."""
        began_ms, latencies_ms = ASYNCIO.now_ms(), []
        jobs = asyncio.gather(*(each.run([self.request] * STEPS) for each in pacers))
        while not jobs.done():
            sent_ms = ASYNCIO.now_ms()
            await self.request()
            latencies_ms.append(ASYNCIO.now_ms() - sent_ms)
            await passing(10 * CPU_S)
        await jobs
        return ASYNCIO.now_ms() - began_ms, quantiles(latencies_ms, n=100, method="inclusive")[-1]

    def compute_slowest_ms(self):
        """Return the longest latency without a job."""
        return 1000 * (CPU_S + 1.25 * self.disk_s)


def create_pacers(share, pace=BACKFILL):
    return [Pacer(CLOCK, pace, share and FixedGovernor(share)) for _ in range(NODES)]


@pytest.mark.slow
@pytest.mark.parametrize("disk_s", [0.002, 0.01, 0.1])
def test_a_backfill_at_most_triples_its_own_time_and_the_clients_p99(disk_s):
    idle_ms, _ = run_virtually(Model(disk_s).run(create_pacers(None)))
    loaded_ms, p99_ms = run_virtually((model := Model(disk_s)).run(create_pacers(1.0)))
    assert loaded_ms <= 3 * idle_ms
    assert p99_ms <= 3 * model.compute_slowest_ms()


@pytest.mark.slow
def test_batches_shrink_after_a_slow_period():
    async def scenario():
        model, pacers = Model(0.1), create_pacers(1.0)
        await model.run(pacers)
        model.disk_s = 0.002
        for _ in range(3):
            _, p99_ms = await model.run(pacers)
        assert p99_ms <= 3 * model.compute_slowest_ms()

    run_virtually(scenario())


@pytest.mark.parametrize("pace", [BACKFILL, LOCAL_SCAN, GARBAGE])
def test_only_the_throttle_lengthens_pauses(pace):
    async def measure_pause_ms(share):
        await Pacer(CLOCK, pace, share and FixedGovernor(share)).rest(started_ms=-1.0)
        return ASYNCIO.now_ms()

    idle, unharmed, harmed = [run_virtually(measure_pause_ms(each)) for each in (None, 1, 1 / 32)]
    assert idle == unharmed < harmed
