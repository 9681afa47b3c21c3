"""A pause of the client's clocks, at moments that a suspended process cannot choose."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from dynamo_client import Database, connect
from dynamo_client._cluster import system_clocks
from dynamo_client._cluster.pauses import PauseDetector
from dynamo_node import LocalCluster


@pytest.fixture
def steps_ms(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    steps: list[float] = []
    monkeypatch.setattr(system_clocks, "read_wall_offset_ms", lambda: float(sum(steps)))
    return steps


@pytest.fixture
async def db(steps_ms: list[float]) -> AsyncIterator[Database]:
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        yield db


def test_a_late_tick_and_a_forward_step_are_pauses(steps_ms: list[float]) -> None:
    pauses, reported = PauseDetector(), []
    pauses.on_pause = lambda *lengths: reported.append(lengths)
    assert not pauses.check(9000.0)
    pauses.start(9000.0)
    steps_ms.append(-5000.0)
    assert not pauses.check(10_100.0)
    assert pauses.has_paused_since(10_100.0, 15_100.0)
    steps_ms.append(7000.0)
    assert not pauses.finish(15_100.0, 15_200.0)
    assert pauses.finish(15_200.0, 15_300.0)
    assert not pauses.check(15_400.0)
    assert reported == [(5000, 0), (7100, 7000)]


@pytest.mark.slow
@pytest.mark.compiled
async def test_a_working_link_survives_and_a_cancelled_call_is_not_sent(
    db: Database, steps_ms: list[float]
) -> None:
    router, ledger = db._require_router(), db.strong("ledger")
    links = [peer.link for peer in router.links.peers.values()]
    steps_ms.append(3_600_000.0)
    assert router.calls.pauses.check(router.calls.now_ms() + 1)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await ledger.put("k", 1)
    await ledger.put("k", 2, if_absent=True)
    assert (await ledger.get("k")).value == 2
    assert [peer.link for peer in router.links.peers.values()] == links
