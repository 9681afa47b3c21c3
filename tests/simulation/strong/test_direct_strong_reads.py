"""The real client's direct reads of strong items are linearizable under faults."""

import asyncio
from collections import Counter
from contextlib import suppress
from itertools import count
from math import inf
from typing import Any

import pytest
from mutations.request_rules import expect_detection
from simulator.simulated_loop import AS_OVER_TCP, Simulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.strong.register import Verdict
from dynamo.testing.checkers.linearizability import is_linearizable
from dynamo.testing.checkers.register_model import (
    INITIAL_STATE,
    RegisterCall,
    RegisterRequest,
    RegisterResult,
    step_with_collection,
)
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, DynamoError, OutcomeUnknown, StrongTable, Unavailable
from dynamo_client._cluster.calls import Calls
from dynamo_client._requests.batch.scattered_read import ScatteredRead
from dynamo_client.codecs import RAW

pytestmark = pytest.mark.slow

LEDGER = TableConfig("ledger", TableId(1), conflict_rule="strong")
CONFIG = ScenarioConfig(nodes=4, spares=1, tables=(LEDGER,), kinds=AS_OVER_TCP, tracks=2)
KEYS = [b"k%d" % number for number in range(4)]
WRITES, UNKNOWN_MAX = 30, 6
"""Per item. The checker is too slow for many writes with an unknown outcome."""
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 10))]
READ = RegisterRequest(is_read=True)


class Workload:
    """One writer for each item, and readers of all items, singly and in batches."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation, self._world = simulation, simulation.world
        self._rng = simulation.world.rng("direct reads")
        self.histories: dict[bytes, list[RegisterCall]] = {key: [] for key in KEYS}
        self._writers = len(KEYS)

    async def run(self, _: Simulation, db: Database) -> None:
        async with db.clone() as other, asyncio.TaskGroup() as tasks:
            self._simulation.hurt()
            for key in KEYS:
                tasks.create_task(self._write(db.strong("ledger", codec=RAW), key))
            for each in (db, other):
                tasks.create_task(self._read(each.strong("ledger", codec=RAW)))

    async def _write(self, table: StrongTable, key: bytes) -> None:
        history, unknown = self.histories[key], 0
        for number in range(WRITES):
            began, request = self._world.now, RegisterRequest(b"%d" % number)
            ttl = "1s" if number % 5 == 4 else None
            if ttl:
                history.append(RegisterCall(began, inf, request._replace(is_expiry=True), None))
            try:
                version = await table.put(key, request.payload, ttl=ttl)
                result = RegisterResult(Verdict.APPLIED, version)
                history.append(RegisterCall(began, self._world.now, request, result))
            except OutcomeUnknown:
                history.append(RegisterCall(began, inf, request, None))
                if (unknown := unknown + 1) == UNKNOWN_MAX:
                    break
            except Unavailable:
                pass
            await self._simulation.passing(1100 if number == 9 else self._rng.uniform(0, 60))
        self._writers -= 1

    async def _read(self, table: StrongTable) -> None:
        async def get(key: bytes) -> None:
            began = self._world.now
            with suppress(Unavailable):
                self._record(key, began, await table.get(key))

        for turn in count():
            if not self._writers:
                return
            if turn % 3 == 2:
                for key in KEYS:
                    await get(key)
            elif turn % 3:
                await asyncio.gather(*map(get, KEYS))
            else:
                began = self._world.now
                for key, item in zip(KEYS, await table.batch_get(KEYS), strict=True):
                    self._record(key, began, item)
            await self._simulation.passing(self._rng.uniform(0, 30))

    def _record(self, key: bytes, began: float, item: Any) -> None:
        if not isinstance(item, DynamoError):
            result = RegisterResult(Verdict.READ, item.version, item.get())
            self.histories[key].append(RegisterCall(began, self._world.now, READ, result))


def is_run_linearizable(seed: int, config: ScenarioConfig) -> bool:
    simulation = Simulation(seed, config)
    workload = Workload(simulation)
    simulation.run(workload.run)
    histories = workload.histories.values()
    return all(is_linearizable(each, INITIAL_STATE, step_with_collection) for each in histories)


@pytest.mark.parametrize("seed", SEEDS)
def test_histories_are_linearizable(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    counts = Counter[str]()

    finish = Calls.finish

    def finish_and_count(calls: Calls, call: Any, result: Any) -> None:
        counts["agreed"] += type(call) is ScatteredRead and len(call._values) == 1
        counts["groups"] += type(call) is ScatteredRead and len(call._values) > 1
        finish(calls, call, result)

    monkeypatch.setattr(Calls, "finish", finish_and_count)
    kinds = (*CONFIG.kinds, *("resize",) * 4 * (seed % 2))
    assert is_run_linearizable(seed, CONFIG._replace(nodes=4 + seed % 2, kinds=kinds))
    assert counts["agreed"] > 50
    assert counts["groups"] > 10


def test_checker_detects_a_client_that_ignores_the_ballots() -> None:
    config = CONFIG._replace(nodes=3, spares=0, kinds=("partition", "flapping", "delay"), tracks=3)
    with expect_detection("scattered reads trust one owner"):
        assert all(is_run_linearizable(seed, config) for seed in range(10))
