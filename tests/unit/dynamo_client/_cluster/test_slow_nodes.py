"""The client steers around one sick node of three, and returns to it."""

import asyncio
from collections.abc import AsyncIterator, Callable

import pytest
from fakes.cluster import FakeCluster, FakeNode, Raw, fake_cluster, linked, refuse, reply, silent

from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_PUT
from dynamo.messages.events import Received
from dynamo.messages.fitness import FITNESS_PROBE, FITNESS_REPORT
from dynamo.messages.kv import CLUSTER_REQUEST, PUT, REPLICA_GET
from dynamo.messages.membership import ADMIN_REQUEST
from dynamo.model import outliers
from dynamo.model.types import Instant, NodeId
from dynamo.wire import Link
from dynamo_client import Database, connect
from dynamo_client._cluster.failover_timer import FailoverTerms, FailoverTimer

KEYS = [f"k{number}" for number in range(30)]


@pytest.fixture(autouse=True)
def quick_return(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outliers, "PASSES_TO_RETURN_MIN", 3)


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds, timeout_ms=1000) as db:
        await linked(db)
        yield db


def delay(node: FakeNode, link: Link, message: Raw) -> None:
    asyncio.get_running_loop().call_later(0.15, node.feed, Received(node.number(link), (message,)))


def answer_another(node: FakeNode, link: Link, message: Raw) -> None:
    """Leave the request unanswered without being silent, like a node that has lost its peers."""
    link.send((FITNESS_REPORT, 0, 1, False))


def is_ejected(db: Database, node: str = "n2") -> bool:
    return db._require_router().links.peers[NodeId(node)].is_ejected


def exhaust_retries(db: Database) -> None:
    calls = db._require_router().calls
    while calls.retries.spend() or calls.failovers.spend():
        """Spend every token."""


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(10):
        while not condition():
            await asyncio.sleep(0)


async def put_all(db: Database) -> None:
    await asyncio.gather(*(db.table("session").put(key, 1) for key in KEYS))


@pytest.mark.slow
async def test_a_writer_avoids_a_slow_node_until_probes_show_its_recovery(
    db: Database, cluster: FakeCluster
) -> None:
    sick = cluster["n2"]
    for kind in PUT, FITNESS_PROBE:
        sick.rule(kind, delay)
    await put_all(db)
    await until(lambda: is_ejected(db))
    sick.asked.clear()
    await put_all(db)
    await db.table("session").batch_put([(key, 2) for key in KEYS])
    assert [(await db.table("session").get(key, r=2)).value for key in KEYS] == [2] * len(KEYS)
    assert {message[0] for message in sick.asked} <= {FITNESS_PROBE}
    sick.clear()
    await until(lambda: not is_ejected(db))
    await put_all(db)
    assert sick.requests(PUT)


async def test_a_healthy_cluster_is_not_probed(db: Database, cluster: FakeCluster) -> None:
    for key in KEYS:
        await db.table("session").put(key, 1)
        await db.table("session").get(key)
    assert cluster.requests(REPLICA_GET)
    assert not cluster.requests(FITNESS_PROBE)


@pytest.mark.slow
@pytest.mark.parametrize("is_frozen", [True, False], ids=["frozen", "without peers"])
async def test_leaving_a_sick_node_needs_no_retry_budget(
    db: Database, cluster: FakeCluster, is_frozen: bool
) -> None:
    cluster["n2"].rule(PUT, silent if is_frozen else answer_another)
    cluster["n2"].rule(FITNESS_PROBE, silent if is_frozen else reply(FITNESS_REPORT, 1, False))
    writes = [asyncio.ensure_future(db.table("session").put(key, 1)) for key in KEYS]
    await asyncio.sleep(0)
    exhaust_retries(db)
    await asyncio.gather(*writes)
    assert len(cluster["n2"].requests(PUT)) > 3


@pytest.mark.slow
async def test_a_batch_leaves_a_node_that_answers_only_probes(
    db: Database, cluster: FakeCluster
) -> None:
    await db.table("session").batch_put([(key, 0) for key in KEYS])
    name = next(name for name, node in cluster.nodes.items() if node.requests(BATCH_PUT))
    cluster[name].rule(BATCH_PUT, answer_another)
    cluster[name].rule(FITNESS_PROBE, reply(FITNESS_REPORT, 1, False))
    results = await db.table("session").batch_put([(key, 1) for key in KEYS])
    assert all(isinstance(each, bytes) for each in results)
    await until(lambda: is_ejected(db, name))


async def test_a_node_that_missed_an_epoch_fails_no_write(
    db: Database, cluster: FakeCluster
) -> None:
    cluster["n2"].rule(PUT, refuse(Failure(Code.WRONG_RING)))
    cluster["n2"].rule(FITNESS_PROBE, reply(FITNESS_REPORT, 0, True))
    exhaust_retries(db)
    await put_all(db)
    await until(lambda: is_ejected(db))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
async def test_a_table_is_created_beside_a_frozen_node(
    db: Database, cluster: FakeCluster, name: str
) -> None:
    for kind in ADMIN_REQUEST, FITNESS_PROBE, CLUSTER_REQUEST:
        cluster[name].rule(kind, silent)
    await db.create_table("more", timeout_ms=1000)
    assert not cluster[name].requests(ADMIN_REQUEST)
    assert "more" in db.view().by_name


@pytest.mark.parametrize("ahead_ms", [-600_000, 600_000])
async def test_a_seed_with_a_wrong_clock_does_not_set_the_clients(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, ahead_ms: int
) -> None:
    read_clocks = cluster.now

    def read_wrong_clocks(name: NodeId) -> Instant:
        now = read_clocks(name)
        return now._replace(wall_ms=now.wall_ms + ahead_ms * (name == "n2"))

    monkeypatch.setattr(cluster, "now", read_wrong_clocks)
    async with connect(f"127.0.0.1:{cluster['n2'].port}") as db:
        await put_all(db)
    stamps_ms = [int.from_bytes(put[9][:6]) for put in cluster.requests(PUT)]
    assert all(abs(each - read_clocks(NodeId("n1")).wall_ms) < 10_000 for each in stamps_ms)


@pytest.mark.parametrize(("median_ms", "leaves"), [(1.0, True), (100.0, False)])
async def test_only_a_silence_beyond_the_measured_latency_overdraws_the_budget(
    db: Database, median_ms: float, leaves: bool
) -> None:
    router = db._require_router()
    calls, peers = router.calls, router.links.peers
    now_ms, calls.median_ms = calls.now_ms(), median_ms
    exhaust_retries(db)
    timer = FailoverTimer(
        router, peers["n2"], now_ms - 500, FailoverTerms(now_ms + 500, allowance_ms=0)
    )
    peers["n2"].waiting_since_ms = now_ms - 200
    peers["n1"].progress_ms = 0.0
    assert timer.should_fail_over(peers["n1"], now_ms) == leaves
    assert (calls.failovers._tokens < 0) == leaves
