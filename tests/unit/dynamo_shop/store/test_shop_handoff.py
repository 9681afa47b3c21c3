"""A wait for handoff ends once a read of all owners would see every reachable write."""

import asyncio
from typing import Any

import pytest
from timing.virtual_loop import passing, run_virtually

from dynamo.ring.ring import Member
from dynamo.ring.workers import split_node
from dynamo_client import Unavailable
from dynamo_shop.store.handoff import HandoffWatch

TIMEOUT_MS = 5000
SHORT_TIMEOUT_MS = 350
"""What is left for the wait if the caller of a purchase sets no deadline."""


class Cluster:
    """Stands in for a `Database` and its ring. Node `n0` is in the first of `zones`, and so on."""

    region = None

    def __init__(self, zones: str) -> None:
        self.members = [Member(f"n{at}", "host", zone, 1) for at, zone in enumerate(zones)]
        self.hints: dict[str, dict[str, int]] = {}
        self.delays_s: dict[str, float] = {}
        self.stopped: set[str] = set()
        self.requests = 0

    def ring(self) -> Cluster:
        return self

    def target(self) -> None:
        return None

    def region_of(self, node: str) -> None:
        return None

    async def node_status(self, node: str, *, timeout_ms: float) -> dict[str, Any]:
        self.requests += 1
        if node in self.stopped:
            return {"state": "unreachable"}
        status = {"state": "serving", "hints": self.hints.get(node, {})}
        await passing(self.delays_s.get(node, 0.01))
        return status


async def wait(cluster: Any, timeout_ms: float = TIMEOUT_MS) -> bool | None:
    """Return None for a refusal."""
    try:
        return await HandoffWatch(cluster).wait(timeout_ms)
    except Unavailable:
        return None


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize(
    ("zones", "missing", "expected"),
    [
        ("aaaaa", [], True),
        ("aaaaa", ["n0"], False),
        ("aaaaa", ["n0", "n1"], None),
        ("aabbcc", ["n0", "n1"], False),
        ("aabbcc", ["n0", "n2"], None),
    ],
)
def test_one_failure_domain_may_be_missing(
    zones: str, missing: list[str], expected: bool | None, is_silent: bool
) -> None:
    cluster = Cluster(zones)
    cluster.hints["n4"] = dict.fromkeys(missing, 1)
    if is_silent:
        cluster.delays_s = dict.fromkeys(missing, 60)
    else:
        cluster.stopped = {*missing}
    assert run_virtually(wait(cluster)) is expected


def test_the_workers_of_a_node_fail_together() -> None:
    cluster = Cluster("aaa")
    cluster.members = [worker for node in cluster.members for worker in split_node(node, 2)]
    cluster.stopped = {"n0", "n0+1"}
    assert run_virtually(wait(cluster)) is False


def test_a_silent_node_delays_concurrent_waits_only_once() -> None:
    async def run() -> None:
        cluster: Any = Cluster("aaa")
        cluster.delays_s["n0"] = 60
        watch = HandoffWatch(cluster)
        first = asyncio.create_task(watch.wait(SHORT_TIMEOUT_MS))
        await passing(0.03)
        assert not await watch.wait(SHORT_TIMEOUT_MS)
        assert not await first

    run_virtually(run())


def test_slow_nodes_are_awaited() -> None:
    cluster = Cluster("aaa")
    cluster.delays_s = {"n0": 1, "n1": 2, "n2": 3}
    assert run_virtually(wait(cluster)) is False


def test_pending_hints_are_awaited_for_a_while() -> None:
    async def run() -> None:
        cluster = Cluster("aaaaa")
        cluster.hints["n4"] = {"n0": 1, "n1": 1}
        assert await wait(cluster) is None
        waiting = asyncio.create_task(wait(cluster))
        await passing(1)
        assert not waiting.done()
        cluster.hints.clear()
        assert await waiting

    run_virtually(run())


def test_hints_for_two_nodes_are_awaited_for_the_whole_of_a_short_timeout() -> None:
    async def run() -> None:
        cluster = Cluster("aaaaa")
        cluster.hints["n4"] = {"n0": 1, "n1": 1}
        waiting = asyncio.create_task(wait(cluster, SHORT_TIMEOUT_MS))
        await passing(0.75 * SHORT_TIMEOUT_MS / 1000)
        cluster.hints.clear()
        assert await waiting

    run_virtually(run())


@pytest.mark.parametrize("timeout_ms", [SHORT_TIMEOUT_MS, TIMEOUT_MS])
@pytest.mark.parametrize(("stopped", "expected"), [(set(), True), ({"n1"}, None)])
def test_a_long_backlog_counts_as_a_missing_node(
    stopped: set[str], expected: bool | None, timeout_ms: float
) -> None:
    cluster = Cluster("aaaaa")
    cluster.hints["n4"] = {"n0": 100_000}
    cluster.stopped = stopped
    assert run_virtually(wait(cluster, timeout_ms)) is expected


def test_concurrent_waits_share_only_a_poll_that_began_after_them() -> None:
    async def run() -> None:
        cluster: Any = Cluster("aaa")
        watch = HandoffWatch(cluster)
        first = asyncio.create_task(watch.wait(TIMEOUT_MS))
        await passing(0.005)
        cluster.stopped.add("n0")
        later = await asyncio.gather(*(watch.wait(TIMEOUT_MS) for _ in range(10)))
        assert (await first, later, cluster.requests) == (True, 10 * [False], 2 * 3)

    run_virtually(run())
