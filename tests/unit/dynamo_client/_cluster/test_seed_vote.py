"""A client whose fastest seed now serves another cluster."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest
from fakes.cluster import FakeCluster, fake_cluster

from dynamo.messages.kv import CLUSTER_REQUEST, PUT
from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire import LinkSet
from dynamo_client import WrongCluster, connect
from dynamo_client._cluster import seed_vote

pytestmark = pytest.mark.slow

WARNING = "belong to different clusters"


class Seeds:
    """Three of our cluster, which answer after the one of another, and a frozen one."""

    def __init__(self, ours: FakeCluster, other: FakeCluster) -> None:
        self.ours, self.other, self.frozen_port = ours, other, reserve_port()
        self.live, self.frozen = ours.seeds.split(","), f"127.0.0.1:{self.frozen_port}"
        self.are_held = False

    async def delay(self, port: int) -> None:
        if port == self.frozen_port:
            await asyncio.Event().wait()
        while port != self.other["n1"].port and (
            self.are_held or not self.other.requests(CLUSTER_REQUEST)
        ):
            await asyncio.sleep(0)


@pytest.fixture
async def seeds(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Seeds]:
    async with fake_cluster() as ours, fake_cluster(1) as other:
        other.config = replace(other.config, id="11" * 8)
        seeds, dial = Seeds(ours, other), LinkSet.dial

        async def dial_late(links: LinkSet, host: str, port: int, **options):
            await seeds.delay(port)
            return await dial(links, host, port, **options)

        monkeypatch.setattr(LinkSet, "dial", dial_late)
        monkeypatch.setattr(seed_vote, "SETTLE_S", 3600)
        yield seeds


async def test_most_seeds_win_without_waiting_for_a_frozen_one(
    seeds: Seeds, caplog: pytest.LogCaptureFixture
) -> None:
    async with connect(seeds.other.seeds, seeds.frozen, *seeds.live) as db:
        await db.table("cart").put("alice", 1)
    assert seeds.ours.requests(PUT)
    assert not seeds.other.requests(PUT)
    assert WARNING in caplog.text


async def test_a_tie_needs_the_fingerprint(seeds: Seeds) -> None:
    tied = seeds.other.seeds, seeds.live[0]
    with pytest.raises(WrongCluster, match=seeds.other.seeds):
        async with connect(*tied):
            pass
    async with connect(*tied, cluster=seeds.ours.config.fingerprint()) as db:
        assert len(db.ring().members) == 3


async def test_an_answer_after_the_vote_causes_a_warning(
    seeds: Seeds, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(seed_vote, "SETTLE_S", 0)
    seeds.are_held = True
    async with connect(seeds.other.seeds, seeds.live[0]), asyncio.timeout(30):
        assert WARNING not in caplog.text
        seeds.are_held = False
        while WARNING not in caplog.text:
            await asyncio.sleep(0)
