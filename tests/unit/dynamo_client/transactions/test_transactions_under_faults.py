"""Randomized runs in which clients stall, crash and lose responses."""

import asyncio
from contextlib import suppress

import pytest
from drivers.transfer_workload import BY_BALANCE, FAILURES, Bank, check_tables
from fakes.memory_registers import MemoryCluster, virtually
from timing.virtual_loop import passing

SEEDS = [*range(6), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(6, 200))]


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@virtually
async def test_transfers_indexes_and_logs_survive_client_faults(seed: int) -> None:
    cluster = MemoryCluster(seed)
    random, bank, judge = cluster.random, Bank(cluster.random), cluster.connect()
    faults = random.choice([0.0, 0.01, 0.04])
    await bank.found(judge)

    async def live() -> None:
        for _ in range(4):
            client = cluster.connect(faults)

            async def work(client=client) -> None:  # type: ignore[no-untyped-def]
                for _ in range(10):
                    await random.choice([bank.transfer, bank.transfer, bank.audit])(client)
                    await passing(random.uniform(0, 0.1))

            with suppress(TimeoutError):
                async with asyncio.timeout(random.choice([random.uniform(0, 0.5), 20])):
                    await asyncio.gather(work(), work())
            await cluster.crash(client)

    async def alter() -> int:
        await passing(random.uniform(0, 1))
        await judge.alter_table(
            "south", lambda spec: spec._replace(indexes=(BY_BALANCE,), change_log=True), wait=False
        )
        while (await judge.describe_table("south")).building:
            with suppress(*FAILURES):
                await judge.sweep(random.choice(["north", "south"]))
        return cluster.stores[judge].wall_ms()

    *_, enabled_ms = await asyncio.gather(live(), live(), live(), alter())
    await passing(10)
    await bank.settle(judge)
    await check_tables(judge, enabled_ms)
    await judge.flush()
    assert bank.committed > 5
