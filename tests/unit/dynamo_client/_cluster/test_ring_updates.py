"""The client announces its ring epoch and never mixes responses from two rings."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from fakes.cluster import FakeCluster, FakeNode, Raw, fake_cluster, owners_of, refuse, silent

from dynamo.errors import Code, Failure
from dynamo.messages.events import Received
from dynamo.messages.kv import CLUSTER_REQUEST, PUT, REPLICA_GET, REPLICA_REFUSED
from dynamo.messages.membership import CLIENT_EPOCH
from dynamo.ports import BEHIND
from dynamo.ring import Ring, plan
from dynamo.ring.joint import Rings
from dynamo.wire import Link
from dynamo_client import Database, InvalidRequest, OutcomeUnknown, Unavailable, connect
from dynamo_client._cluster import router


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster(4) as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


def adopt(db: Database, ring: Ring, target: Ring | None = None) -> None:
    """Install another ring in the client."""
    assert db._router is not None, "the database is open"
    view = db._router.view._replace(ring=ring, rings=Rings(ring, target))
    db._router._install_view(view)


async def test_epoch_is_announced_on_every_link(db: Database, cluster: FakeCluster) -> None:
    await db.table("cart").put("alice", 1)
    for node in cluster.nodes.values():
        assert node.requests(CLIENT_EPOCH) == [(CLIENT_EPOCH, 1)]
    adopt(db, cluster.ring.at(2))
    await db.table("cart").get("alice", r=3)
    announced = [node.requests(CLIENT_EPOCH) for node in owners_of(cluster, 1, b"alice")]
    assert announced == [[(CLIENT_EPOCH, 1), (CLIENT_EPOCH, 2)]] * 3


async def test_ring_change_restarts_a_read(db: Database, cluster: FakeCluster) -> None:
    """One response under each ring is a quorum of neither."""
    await db.table("cart").put("alice", 1, w=3)
    for node in cluster.nodes.values():
        node.rule(REPLICA_GET, silent, times=1)
    reading = asyncio.create_task(db.table("cart").get("alice", r=3, timeout_ms=3000))
    while len(cluster.requests(REPLICA_GET)) < 3:
        await asyncio.sleep(0)
    adopt(db, cluster.ring.at(2))
    asked = cluster.requests(REPLICA_GET)[0]
    first = next(node for node in cluster.nodes.values() if asked in node.asked)
    link = next(iter(first._links.values()))
    link.send((REPLICA_REFUSED, asked[1], BEHIND))
    assert (await reading).value == 1
    ids = [message[1] for message in cluster.requests(REPLICA_GET)]
    assert len(set(ids)) == 2, "the second read is another call"
    assert ids.count(ids[-1]) == 3


async def test_moving_partition_reads_old_and_new_owners(
    db: Database, cluster: FakeCluster
) -> None:
    assert db._router is not None
    while db._router.calls.hedging.budget.spend():
        pass  # disable hedging
    weighted = [
        member._replace(weight=3.0 if member.node == "n4" else 1.0)
        for member in cluster.ring.members
    ]
    target = plan(weighted, cluster.ring.partitions, 3, cluster.ring).ring
    rings = Rings(cluster.ring.at(2), target.at(2))
    adopt(db, cluster.ring.at(2), target.at(2))
    assert db._operations is not None
    keys = (b"key-%d" % number for number in range(1000))
    places = (db._operations.place(db.table("cart")._handle.table, key, b"") for key in keys)
    place = next(place for place in places if rings.is_moving(place.partition, 3))
    await db.table("cart").get(place.key)
    asked = [node.name for node in cluster.nodes.values() if node.requests(REPLICA_GET)]
    for ring in rings.both:
        assert len({*asked} & {*ring.preference_list(place.partition, 3)}) == 2
    assert {*asked} <= {*rings.owners(place.partition, 3)}


@pytest.mark.parametrize(("epoch", "error"), [(1, InvalidRequest), (2, Unavailable)])
async def test_an_invalid_quorum_is_the_callers_fault_unless_the_table_changed(
    db: Database, cluster: FakeCluster, epoch: int, error: type[Exception]
) -> None:
    def refuse_twice(node: FakeNode, link: Link, message: Raw) -> None:
        is_first = len(cluster.requests(PUT)) == 1
        adopt(db, cluster.ring.at(epoch))
        refuse(Failure(Code.NOT_SERVING if is_first else Code.INVALID_QUORUM))(node, link, message)

    for node in cluster.nodes.values():
        node.rule(PUT, refuse_twice)
    with pytest.raises(error, match="lowered" if epoch > 1 else None):
        await db.table("cart").put("alice", 1, w=3)


@pytest.mark.slow
async def test_stale_node_is_retried_until_the_deadline(db: Database, cluster: FakeCluster) -> None:
    behind = Failure(Code.WRONG_RING, "the ring has epoch 1", unknown=True)
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(behind), times=5)
    await db.table("cart").put("alice", 1, timeout_ms=3000)
    puts = cluster.requests(PUT)
    assert len(puts) > 5
    assert len({message[4:-2] for message in puts}) == 1, "the same write each time"


async def test_ring_refresh_bypasses_parked_calls(
    db: Database, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A refresh queued behind the calls that wait for it would stall them until it timed out."""
    monkeypatch.setattr(router, "REFRESH_TIMEOUT_MS", 60_000.0)
    changed = Failure(Code.WRONG_RING, "the ring has epoch 2", unknown=True)

    def asked_for_the_ring(node: FakeNode, link: Link, message: Raw) -> None:
        for other in cluster.nodes.values():
            other.clear()
        node.feed(Received(node.number(link), (message,)))

    for node in cluster.nodes.values():
        node.rule(PUT, refuse(changed))
        node.rule(CLUSTER_REQUEST, asked_for_the_ring)
    await db.table("cart").put("alice", 1, timeout_ms=2000)


async def test_write_outcome_is_unknown_at_the_deadline(db: Database, cluster: FakeCluster) -> None:
    behind = Failure(Code.WRONG_RING, "the ring has epoch 1", unknown=True)
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(behind))
    with pytest.raises(OutcomeUnknown):
        await db.table("cart").put("alice", 1, timeout_ms=100)
