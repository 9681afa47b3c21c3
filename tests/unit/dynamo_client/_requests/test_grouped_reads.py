"""Concurrent gets share messages, and each still behaves like a single get."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from fakes.cluster import FakeCluster, FakeNode, Raw, fake_cluster, hang_up, noticed, reply, silent

from dynamo.messages.batch import REPLICA_GETS, REPLICA_RECORDS
from dynamo.messages.events import Received
from dynamo.messages.kv import DIGEST_ONLY, REPAIR_REQUEST, REPLICA_GET, REPLICA_REFUSED
from dynamo.model.types import ItemKey
from dynamo.util.concurrency_limit import LIMIT_MIN
from dynamo.wire import Link
from dynamo_client import RAW, CannotDecode, Database, DeadlineExceeded, Unavailable, connect
from dynamo_client._cluster.admission import Admission

KEYS = [f"k{number}" for number in range(10)]
ALL_KEYS = ItemKey(b"\x00"), ItemKey(b"\xff" * 9)


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        for key in KEYS:
            await db.table("cart").put(key, key, w=3)
        yield db
        assert db._router is not None
        assert db._router.calls.grouped == 0


async def get_all(db: Database, keys: list[str] = KEYS, **options: Any) -> list[Any]:
    gets = [db.table("cart").get(key, **options) for key in keys]
    found = await asyncio.gather(*gets, return_exceptions=True)
    return [each if isinstance(each, BaseException) else each.values for each in found]


async def test_concurrent_gets_share_messages(db: Database, cluster: FakeCluster) -> None:
    assert await get_all(db, [*KEYS, "missing", "k1"], r=3) == [*([k] for k in KEYS), [], ["k1"]]
    groups = cluster.requests(REPLICA_GETS)
    assert sorted((digests, len(keys)) for _, _, digests, keys, _ in groups) == [
        (0, 11),
        (11, 11),
        (11, 11),
    ]
    assert len(cluster.requests(REPLICA_GET)) == 3, "only the first get found the client idle"


@pytest.mark.parametrize("stale", ["n1", "n2", "n3"])
async def test_a_stale_replica_is_outvoted_and_repaired(
    db: Database, cluster: FakeCluster, stale: str
) -> None:
    cart, old = db.table("cart"), cluster[stale].engine.scan(*ALL_KEYS, 100)
    await cart.update("k4", lambda _: "new", w=3)
    await cart.put("added", "new", w=3)
    for key, _ in cluster[stale].engine.scan(*ALL_KEYS, 100):
        cluster[stale].engine.delete(key, None)
    for key, record in old:
        cluster[stale].engine.put(key, record, None)
    found = await get_all(db, [*KEYS, "added"], r=3)
    assert found == [["new" if key in ("k4", "added") else key] for key in (*KEYS, "added")]
    while len(cluster.requests(REPAIR_REQUEST)) < 2:
        await get_all(db, ["k4", "added"], r=3)


@pytest.mark.slow
async def test_an_owner_that_returns_replaces_an_overdue_one(
    db: Database, cluster: FakeCluster
) -> None:
    await cluster["n2"].refuse_clients()
    await noticed(db, cluster["n2"])
    cluster["n1"].rule(REPLICA_GETS, silent)
    gets = asyncio.create_task(get_all(db))
    hedging = db._router.calls.hedging
    hedges = hedging.hedges
    while hedging.hedges == hedges and not gets.done():
        await asyncio.sleep(0)
    await cluster["n2"].start()
    assert await gets == [[key] for key in KEYS]
    assert cluster["n2"].requests(REPLICA_GETS)


@pytest.mark.slow
@pytest.mark.parametrize("is_batch", [False, True])
async def test_a_slow_owner_without_a_replacement_has_the_whole_timeout(
    db: Database, cluster: FakeCluster, is_batch: bool
) -> None:
    arrivals: asyncio.Queue[Raw] = asyncio.Queue()

    def answer_late(node: FakeNode, link: Link, message: Raw) -> None:
        arrivals.put_nowait(message)
        event = Received(node.number(link), (message,))
        asyncio.get_running_loop().call_later(1.2, node.feed_later, event)

    cluster["n3"].rule(REPLICA_GETS, answer_late)
    cluster["n3"].rule(REPLICA_GET, answer_late)
    cart, options = db.table("cart"), {"r": 3, "timeout_ms": 2000}

    async def read_singly_and_together() -> Any:
        singles = []
        for key in KEYS:
            singles.append(asyncio.create_task(cart.get(key, **options)))
            await arrivals.get()
        await asyncio.gather(*singles)
        if is_batch:
            return await cart.batch_get(KEYS, **options)
        return await asyncio.gather(*[cart.get(key, **options) for key in KEYS])

    reads = asyncio.create_task(read_singly_and_together())
    while not reads.done():  # Its other responses show that the node is reachable.
        db._router.slow_nodes.check(db._router.links.peers["n3"])
        await asyncio.wait([reads], timeout=0.02)
    assert [item.values for item in await reads] == [[key] for key in KEYS]


def cut_short(node: FakeNode, link: Link, message: Raw) -> None:
    """Answer only the first key, like a node that would have to wait for its disk."""
    kind, id, digests, keys, *rest = message
    node.feed_later(Received(node.number(link), ((kind, id, min(digests, 1), keys[:1], *rest),)))


async def test_responses_that_are_cut_short_change_no_result_on_five_nodes() -> None:
    keys = [f"k{number}" for number in range(40)]
    async with fake_cluster(5) as cluster, connect(cluster.seeds) as db:
        await db.table("cart").batch_put([(key, key) for key in keys], w=3)
        for name in cluster.nodes:
            cluster[name].rule(REPLICA_GETS, cut_short)
        assert await get_all(db, keys) == [[key] for key in keys]
        assert [item.value for item in await db.table("cart").batch_get(keys)] == keys
        assert any(0 < each[2] < len(each[3]) for each in cluster.requests(REPLICA_GETS))


def refuse_one(node: FakeNode, link: Link, message: Raw) -> None:
    link.send((REPLICA_RECORDS, message[1], (None,), (0,)))


def refuse_all(node: FakeNode, link: Link, message: Raw) -> None:
    count = len(message[3])
    link.send((REPLICA_RECORDS, message[1], (None,) * count, tuple(range(count))))


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
@pytest.mark.parametrize(
    "fault",
    [
        silent,
        hang_up,
        refuse_one,
        refuse_all,
        reply(REPLICA_REFUSED, "rebuilding"),
        reply(REPLICA_RECORDS, (), ()),
        reply(REPLICA_RECORDS, (None,) * 99, ()),
    ],
)
async def test_a_faulty_replica_changes_no_result(
    db: Database, cluster: FakeCluster, node: str, fault: Any
) -> None:
    cluster[node].rule(REPLICA_GETS, fault)
    assert await get_all(db) == [[key] for key in KEYS]


@pytest.mark.slow
async def test_the_gets_of_a_sent_group_are_not_shed_when_it_splits(
    db: Database, cluster: FakeCluster
) -> None:
    calls, keys = db._router.calls, [f"absent {number}" for number in range(2 * LIMIT_MIN)]

    def refuse_and_overload(node: FakeNode, link: Link, message: Raw) -> None:
        calls.admission = Admission(calls.now_ms())
        calls.admission.growth_ms = 30_000
        refuse_all(node, link, message)

    for node in cluster.nodes.values():
        node.rule(REPLICA_GETS, refuse_and_overload)
    assert await get_all(db, keys, timeout_ms=30_000) == [[]] * len(keys)


async def test_a_group_that_all_replicas_refuse_is_read_singly(
    db: Database, cluster: FakeCluster
) -> None:
    for node in cluster.nodes.values():
        node.rule(REPLICA_GETS, reply(REPLICA_REFUSED, "one of the keys is denied"))
    assert await get_all(db) == [[key] for key in KEYS]


async def test_each_get_keeps_its_own_deadline(db: Database, cluster: FakeCluster) -> None:
    for node in cluster.nodes.values():
        node.rule(REPLICA_GETS, silent)
        node.rule(REPLICA_GET, silent)
    patient = asyncio.ensure_future(get_all(db))
    assert {type(error) for error in await get_all(db, timeout_ms=30)} == {DeadlineExceeded}
    assert not patient.done()
    await db.__aexit__(None, None, None)
    assert all(isinstance(error, Unavailable) for error in await patient)


async def test_cancelling_one_get_spares_the_others(db: Database) -> None:
    gets = [asyncio.ensure_future(db.table("cart").get(key)) for key in KEYS]
    await asyncio.sleep(0)
    gets.pop(5).cancel()
    assert [item.value for item in await asyncio.gather(*gets)] == KEYS[:5] + KEYS[6:]


async def test_an_undecodable_value_fails_only_its_own_get(db: Database) -> None:
    await db.table("cart", RAW).put("bad", b"\xc1", w=3)
    *found, error = await get_all(db, [*KEYS, "bad"])
    assert found == [[key] for key in KEYS]
    assert isinstance(error, CannotDecode)


@pytest.mark.slow
async def test_values_beyond_one_response_are_all_returned(
    db: Database, cluster: FakeCluster
) -> None:
    table, value = db.table("cart", RAW), bytes(400_000)
    for key in "abcdef":
        await table.put(key, value + key.encode(), w=3)
    found = await asyncio.gather(*(table.get(key) for key in "abcdef"))
    assert [item.value for item in found] == [value + key.encode() for key in "abcdef"]
    singles = [known for _, _, _, known, *_ in cluster.requests(REPLICA_GET)]
    assert singles.count(DIGEST_ONLY) == len(singles) / 2 > 1, "one owner sends each value"


async def test_gets_with_different_owners_are_not_mixed() -> None:
    async with fake_cluster(5) as cluster, connect(cluster.seeds) as db:
        keys = [f"k{number}" for number in range(100)]
        await db.table("cart").batch_put([(key, key) for key in keys], w=3)
        assert await get_all(db, keys) == [[key] for key in keys]
        assert cluster.requests(REPLICA_GETS)
        assert len(cluster.requests(REPLICA_GET)) < 50


async def test_direct_reads_tell_their_timeout(db: Database, cluster: FakeCluster) -> None:
    await db.table("cart").get("k1", timeout_ms=7000)
    await get_all(db, timeout_ms=7000)
    await db.table("cart").batch_get(KEYS, timeout_ms=7000)
    for kind in REPLICA_GET, REPLICA_GETS:
        suffixes = [read[4:] for read in cluster.requests(kind)]
        assert suffixes
        for suffix in suffixes:
            assert 5000 < suffix[0] <= 7001


async def test_differing_replicas_cost_a_group_one_more_round_trip(
    db: Database, cluster: FakeCluster
) -> None:
    for key, _ in cluster["n1"].engine.scan(*ALL_KEYS, 100):
        cluster["n1"].engine.delete(key, None)
    assert await get_all(db, KEYS, r=3) == [[key] for key in KEYS]
    repeats = [each for each in cluster.requests(REPLICA_GET) if b"k9" in each[2]]
    assert len(repeats) == 3
