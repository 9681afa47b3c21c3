"""When a lone write waits for a second one."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from dynamo.metrics import Metrics
from dynamo.model.types import ItemKey
from dynamo.storage.memory.engine import MemoryEngine
from dynamo_node.runtime import commit_delay
from dynamo_node.runtime.commit_delay import PAUSE_S, CommitDelay
from dynamo_node.runtime.storage_driver import StorageDriver


def write_steadily(delay: CommitDelay, per_s: int, start_s: float, seconds: float = 0.3) -> None:
    for count in range(int(per_s * seconds)):
        delay.record_group(1, start_s + count / per_s)


@pytest.mark.parametrize(
    ("delay_ms", "per_s", "is_on"),
    [(2, 1000, True), (2, 500, False), (5, 500, True), (0, 50_000, False)],
)
def test_only_frequent_writes_wait(delay_ms: int, per_s: int, is_on: bool) -> None:
    delay = CommitDelay(delay_ms)
    write_steadily(delay, per_s, 100.0)
    assert delay.is_on == is_on


def test_first_write_after_a_silence_ends_the_waiting() -> None:
    delay = CommitDelay(2)
    write_steadily(delay, 1000, 100.0)
    delay.record_group(1, 101.0)
    assert not delay.is_on


@pytest.mark.parametrize("successes", [0, 1000])
def test_sequential_writer_pauses_the_waiting(successes: int) -> None:
    delay = CommitDelay(2)
    write_steadily(delay, 1000, 100.0)
    for _ in range(successes):
        delay.record_success()
    for _ in range(11 if successes else 3):
        assert delay.is_on
        delay.record_expiry(100.3)
    write_steadily(delay, 1000, 100.3, PAUSE_S - 0.01)
    assert not delay.is_on
    write_steadily(delay, 1000, 100.3 + PAUSE_S)
    assert delay.is_on


def test_occasional_expiry_does_not_pause_the_waiting() -> None:
    delay = CommitDelay(2)
    write_steadily(delay, 1000, 100.0)
    for _ in range(100):
        delay.record_expiry(100.3)
        for _ in range(3):
            delay.record_success()
    assert delay.is_on


class Log:
    """A driver's engine, and the tokens of the groups that it has committed."""

    def __init__(self, delay_ms: int) -> None:
        self.engine, self.groups = MemoryEngine(), asyncio.Queue[list[Any]]()
        persisted = self.groups.put_nowait
        self.driver = StorageDriver(self.engine, persisted, pytest.fail, Metrics(), None, delay_ms)

    async def write(self, token: int) -> None:
        """Store a record, and give the driver the time to start a group."""
        self.engine.put(ItemKey(b"00k"), b"record", token)
        self.driver.kick()
        for _ in range(5):
            await asyncio.sleep(0)


@asynccontextmanager
async def busy_log(monkeypatch: pytest.MonkeyPatch, delay_ms: int) -> AsyncIterator[Log]:
    monkeypatch.setattr(commit_delay, "WRITES_PER_DELAY_MIN", 0)
    log = Log(delay_ms)
    async with asyncio.timeout(30), log.driver:
        await log.write(0)
        assert await log.groups.get() == [0]
        yield log


async def test_second_write_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    async with busy_log(monkeypatch, 3_600_000) as log:
        await log.write(1)
        await log.write(2)
        assert await log.groups.get() == [1, 2]


async def test_lone_write_is_committed_after_the_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    async with busy_log(monkeypatch, 1) as log:
        for token in range(1, 6):
            await log.write(token)
            assert await log.groups.get() == [token]


async def test_closing_leaves_a_waiting_write_to_the_engine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with busy_log(monkeypatch, 3_600_000) as log:
        await log.write(1)
    assert log.groups.empty()
    assert log.engine.close_clean() == [1]
