"""Reads of strong items straight from a majority share messages, and never return a stale value."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from fakes.cluster import (
    FakeCluster,
    FakeNode,
    Raw,
    Rule,
    fake_cluster,
    hang_up,
    linked,
    reply,
    silent,
)

from dynamo.messages.events import Received
from dynamo.messages.fitness import FITNESS_PROBE
from dynamo.messages.kv import REPLICA_REFUSED
from dynamo.messages.register_reads import BALLOTS, REGISTER_GETS, REGISTER_VOTES, VALUES
from dynamo.messages.strong import STRONG_GET
from dynamo.wire import Link
from dynamo_client import Database, ValueTooLarge, connect
from dynamo_client._cluster.peer import Peer

KEYS = [f"k{number}" for number in range(20)]


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    """A client that has written KEYS, asks n1 and n2 first, and does not hedge."""
    async with connect(cluster.seeds) as db:
        await linked(db)
        await db.strong("ledger").batch_put([(key, key) for key in KEYS])
        cluster.settle()
        for peer in list_peers(db):
            peer.score = peer.latency_ms = 1000.0 ** int(peer.node[1])
        db._require_router().calls.hedging.budget._tokens = -1e9
        yield db


def list_peers(db: Database) -> list[Peer]:
    return [*db._require_router().links.peers.values()]


async def get_all(db: Database) -> list[Any]:
    return [item.get() for item in await asyncio.gather(*map(db.strong("ledger").get, KEYS))]


async def get_batch(db: Database) -> list[Any]:
    return [item.get() for item in await db.strong("ledger").batch_get(KEYS)]


READS = pytest.mark.parametrize("read", [get_all, get_batch])


@pytest.mark.parametrize(("read", "groups"), [(get_all, 2), (get_batch, 1)])
async def test_one_owner_sends_values_and_one_ballots(
    cluster: FakeCluster, db: Database, read: Any, groups: int
) -> None:
    """An idle client sends its first get at once."""
    assert await read(db) == KEYS
    assert [each[2] for each in cluster["n1"].requests(REGISTER_GETS)] == [VALUES] * groups
    assert [each[2] for each in cluster["n2"].requests(REGISTER_GETS)] == [BALLOTS] * groups
    assert cluster["n3"].requests(REGISTER_GETS) == cluster.requests(STRONG_GET) == []


async def test_missing_deleted_and_expiring_items_need_no_coordinator(
    cluster: FakeCluster, db: Database
) -> None:
    ledger = db.strong("ledger")
    await ledger.delete("k0")
    await ledger.put("k1", "lease", ttl="1h")
    cluster.settle()
    keys, expected = ["k0", "k1", "missing"], [(None, 0), ("lease", 2), (None, 0)]
    for items in (await ledger.batch_get(keys), [await ledger.get(key) for key in keys]):
        assert [(item.get(), item.version) for item in items] == expected
        assert items[1].expires_at is not None
    assert cluster.requests(STRONG_GET) == []


@READS
@pytest.mark.parametrize("lagging", ["n1", "n2"])
async def test_only_an_item_whose_owners_disagree_goes_to_a_coordinator(
    cluster: FakeCluster, db: Database, read: Any, lagging: str
) -> None:
    store = cluster[lagging].engine
    before = store.scan(b"", b"\xff" * 7, 1000)
    await db.strong("ledger").put(KEYS[5], "new")
    cluster.settle()
    for key, record in before:
        store.put(key, record, None)
    cluster.persist()
    assert await read(db) == [*KEYS[:5], "new", *KEYS[6:]]
    assert [each[5] for each in cluster.requests(STRONG_GET)] == [b"k5"]


def abstain(node: FakeNode, link: Link, message: Raw) -> None:
    nones, zeros = (None,) * len(message[3]), (0,) * len(message[3])
    link.send((REGISTER_VOTES, message[1], nones, zeros, nones, zeros))


@READS
@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize(
    "fault",
    [
        abstain,
        hang_up,
        reply(REPLICA_REFUSED, "behind"),
        reply(REGISTER_VOTES, (), (), (), ()),
        reply(REGISTER_VOTES, ((1, 1, "n1"),) * 99, (1,) * 99, (b"\x01",) * 99, (0,) * 99),
        pytest.param(silent, marks=pytest.mark.slow),
    ],
)
async def test_a_failed_owner_is_replaced(
    cluster: FakeCluster, db: Database, read: Any, node: str, fault: Rule
) -> None:
    cluster[node].rule(REGISTER_GETS, fault)
    assert await read(db) == KEYS
    assert cluster.requests(STRONG_GET) == []
    assert db._require_router().calls.grouped == 0


@READS
@pytest.mark.parametrize("fault", [abstain, pytest.param(silent, marks=pytest.mark.slow)])
async def test_without_a_majority_a_coordinator_reads(
    cluster: FakeCluster, db: Database, read: Any, fault: Rule
) -> None:
    for node in ("n2", "n3"):
        cluster[node].rule(REGISTER_GETS, fault)
        cluster[node].rule(FITNESS_PROBE, silent)  # a dead connection answers nothing
    assert await read(db) == KEYS
    assert len(cluster.requests(STRONG_GET)) >= len(KEYS)


@READS
async def test_items_that_do_not_fit_a_response_are_read_again(
    cluster: FakeCluster, db: Database, read: Any
) -> None:
    def answer_three(node: FakeNode, link: Link, message: Raw) -> None:
        node.feed(Received(node.number(link), ((*message[:3], message[3][:3], message[4]),)))

    cluster["n2"].rule(REGISTER_GETS, answer_three)
    assert await read(db) == KEYS
    assert cluster.requests(STRONG_GET) == []


async def test_a_get_never_joins_a_message_that_has_been_sent(
    cluster: FakeCluster, db: Database
) -> None:
    ledger, held = db.strong("ledger"), list[tuple[Link, Any]]()
    respond = cluster.respond

    def hold_votes(source: Any, client: int, message: Any) -> None:
        if message.kind == REGISTER_VOTES:
            held.append((cluster[source]._links[client], message))
        else:
            respond(source, client, message)

    cluster.respond = hold_votes
    earlier = asyncio.ensure_future(get_all(db))
    while len(held) < 4:
        await asyncio.sleep(0)
    cluster.respond = respond
    await ledger.put(KEYS[5], "new")
    later = asyncio.ensure_future(get_all(db))
    for link, message in held:
        link.send(message)
    assert (await earlier, (await later)[5]) == (KEYS, "new")


async def test_a_cancelled_get_leaves_its_group_intact(db: Database) -> None:
    gets = [asyncio.ensure_future(db.strong("ledger").get(key)) for key in KEYS]
    await asyncio.sleep(0)
    for get in gets[:2]:
        get.cancel()
    assert [item.value for item in await asyncio.gather(*gets[2:])] == KEYS[2:]
    assert not any(peer.in_flight for peer in list_peers(db))


@pytest.mark.slow
async def test_a_batch_stops_reading_at_its_byte_limit(cluster: FakeCluster, db: Database) -> None:
    ledger, value = db.strong("ledger"), bytes(900_000)
    await ledger.put("large", value)
    cluster.settle()
    results = await ledger.batch_get(["large"] * 100)
    assert [item.value for item in results[:18]] == [value] * 18
    assert all(isinstance(each, ValueTooLarge) for each in results[18:])
    assert len(cluster["n1"].requests(REGISTER_GETS)) == 10
    assert cluster.requests(STRONG_GET) == []


@pytest.mark.slow
async def test_a_batch_sends_few_messages_to_each_node() -> None:
    async with fake_cluster(12) as cluster, connect(cluster.seeds) as wide:
        await linked(wide)
        ledger, keys = wide.strong("ledger"), [f"k{number}" for number in range(1000)]
        await ledger.batch_put([(key, key) for key in keys[::50]])
        wide._require_router().calls.hedging.budget._tokens = -1e9
        assert [item.value for item in await ledger.batch_get(keys) if item] == keys[::50]
        assert len(cluster.requests(REGISTER_GETS)) <= 4 * len(cluster.nodes)
