"""SWIM detects a frozen (SIGSTOP) node and its recovery while its link stays open."""

import asyncio
from pathlib import Path
from typing import Any

import pytest
from drivers.frames_client import FramesClient, get, put
from drivers.scraping import metrics, until_metrics
from processes.cluster_process import ClusterProcess
from timing.polling import pause

from dynamo.messages.kv import (
    STATUS_REQUEST,
    GetResponse,
    PutResponse,
    StatusRequest,
    StatusResponse,
)

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SUSPECT_WITHIN_S = 3.0
"""Twice what the default timing allows at most, and some, for a busy machine."""
READS = 50


async def view(client: FramesClient, of: str) -> dict[str, Any]:
    """Return the node's view of a peer."""
    answer = await client.ask(StatusRequest(STATUS_REQUEST, 0))
    assert isinstance(answer, StatusResponse)
    members: dict[str, dict[str, Any]] = answer.status["members"]
    return members.get(of, {})


async def until_seen(client: FramesClient, of: str, seconds: float, **expected: Any) -> float:
    """Wait for the expected view of a peer; return the seconds taken."""
    loop = asyncio.get_running_loop()
    began = loop.time()
    while True:
        seen = await view(client, of)
        if all(seen.get(name) == value for name, value in expected.items()):
            return loop.time() - began
        assert loop.time() - began < seconds, f"not {expected} within {seconds} s, but {seen}"
        await pause()


@pytest.mark.long
async def test_frozen_node_is_suspected_skipped_and_readmitted(tmp_path: Path) -> None:
    async with (
        ClusterProcess(tmp_path / "data", 3, "--no-restart", idle_timeout_ms=60_000) as cluster,
        FramesClient(cluster.port) as n1,
        FramesClient(cluster.port + 1) as n2,
    ):
        for client in (n1, n2):
            await until_seen(client, "n3", 10, state="alive", answers=True)
        assert isinstance(await n1.ask(put(b"k")), PutResponse)
        # A verdict on an incarnation that n3 has already replaced would need no refutation.
        await until_metrics(
            cluster.port,
            lambda numbers: numbers["dynamo_probes_total"] >= 4,
            "n1 learns the incarnations of its peers",
        )
        await cluster.freeze("n3")
        for client in (n1, n2):
            await until_seen(client, "n3", SUSPECT_WITHIN_S, state="suspect", answers=False)
        hedged = (await metrics(cluster.port))["dynamo_hedges_total"]
        for _ in range(READS):
            assert isinstance(await n1.ask(get(b"k")), GetResponse)
        found = await metrics(cluster.port)
        assert found["dynamo_hedges_total"] == hedged, "nobody asked n3 and waited"
        assert found["dynamo_suspicions_total"] >= 1
        await until_seen(n1, "n3", 20, state="dead")
        cluster.thaw("n3")
        for client in (n1, n2):
            await until_seen(client, "n3", SUSPECT_WITHIN_S, state="alive", answers=True)
        await until_metrics(
            cluster.port + 2,
            lambda numbers: numbers["dynamo_refutations_total"] >= 1,
            "n3 denies that it is dead",
        )


async def test_a_node_that_stops_cleanly_has_left(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        async with FramesClient(cluster.port) as n1:
            await until_seen(n1, "n3", 20, state="alive", answers=True)
            cluster.stop_node("n3")
            await until_seen(n1, "n3", 20, state="left")
        await cluster.run_by_hand("n3")
        async with FramesClient(cluster.port) as n1:
            await until_seen(n1, "n3", 20, state="alive", answers=True)
        assert await cluster.stop_by_hand("n3") == 0
        async with FramesClient(cluster.port) as n1:
            await until_seen(n1, "n3", 20, state="left")
