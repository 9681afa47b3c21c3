"""A batch of strong writes is one request per coordinator, and each write ends like a put."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from fakes.cluster import (
    FakeCluster,
    FakeNode,
    Raw,
    fake_cluster,
    hang_up,
    linked,
    lost_answer,
    refuse,
    silent,
)
from fakes.strong_batches import KEYS, apply_in_silence, count_writes, list_retries

from dynamo.errors import Code, Failure
from dynamo.messages.events import Received
from dynamo.messages.kv import failed
from dynamo.messages.strong import ITEM_ID_SHIFT, STRONG_PUT, STRONG_PUTS
from dynamo.wire import Link
from dynamo_client import Conflict, Database, OutcomeUnknown, StrongTable, connect
from dynamo_client._cluster import calls
from dynamo_client._requests.batch.fan_out import CONCURRENCY

INSERTS = [(key, 1, 0) for key in KEYS]


@pytest.fixture
async def cluster(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[FakeCluster]:
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 5000.0)
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        await linked(db)
        yield db
        assert not any(peer.in_flight > 1 for peer in db._router.links.peers.values())


@pytest.fixture
def ledger(db: Database) -> StrongTable:
    return db.strong("ledger")


async def test_each_coordinator_gets_one_request(cluster: FakeCluster, ledger: StrongTable) -> None:
    assert await ledger.batch_put(INSERTS) == [1] * len(KEYS)
    assert (len(cluster.requests(STRONG_PUTS)), cluster.requests(STRONG_PUT)) == (3, [])
    *conflicts, large = await ledger.batch_put([*INSERTS[1:], (KEYS[0], bytes(5000))])
    assert all(isinstance(each, Conflict) and each.item.value == 1 for each in conflicts)
    assert (large, len(cluster.requests(STRONG_PUT))) == (2, 1)


async def test_the_largest_batch_is_split(cluster: FakeCluster, ledger: StrongTable) -> None:
    assert await ledger.batch_put([(f"k{number}", 1) for number in range(500)]) == [1] * 500
    assert not cluster.requests(STRONG_PUT)


async def test_a_batch_has_a_limited_number_of_writes_in_flight(
    cluster: FakeCluster, ledger: StrongTable
) -> None:
    """The nodes send each other the old value of each item, however small the new one is."""
    for node in cluster.nodes.values():
        node.rule(STRONG_PUTS, silent, times=1)
    batch = asyncio.create_task(ledger.batch_put([(f"k{n}", 1, 0) for n in range(CONCURRENCY + 9)]))
    while not all(node.requests(STRONG_PUTS) for node in cluster.nodes.values()):
        await asyncio.sleep(0)
    await ledger.get("k0")
    assert sum(map(count_writes, cluster.nodes.values())) == CONCURRENCY
    for node in cluster.nodes.values():
        for number in node._links:
            node.feed(Received(number, node.requests(STRONG_PUTS)))
    assert await batch == [1] * (CONCURRENCY + 9)


@pytest.mark.parametrize("rule", [hang_up, lost_answer, silent, apply_in_silence])
async def test_unanswered_writes_fail_over_and_apply_once(
    cluster: FakeCluster, ledger: StrongTable, monkeypatch: pytest.MonkeyPatch, rule: Any
) -> None:
    if rule in (silent, apply_in_silence):
        monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 50.0)
        monkeypatch.setattr(calls, "FAILOVER_TIMEOUT_MS_MIN", 50.0)
    cluster["n1"].rule(STRONG_PUTS, rule)
    assert await ledger.batch_put(INSERTS) == [1] * len(KEYS)
    assert len(list_retries(cluster)) >= count_writes(cluster["n1"]) > 0
    assert all(list_retries(cluster))


async def test_a_refused_batch_is_sent_write_by_write(
    cluster: FakeCluster, ledger: StrongTable
) -> None:
    cluster["n1"].rule(STRONG_PUTS, refuse(Failure(Code.INVALID_REQUEST, "one key is off limits")))
    assert await ledger.batch_put(INSERTS) == [1] * len(KEYS)
    assert list_retries(cluster) == [False] * count_writes(cluster["n1"])


@pytest.mark.parametrize(
    ("failure", "is_retried"),
    [
        (Failure(Code.NOT_SERVING, "stopping"), True),
        (Failure(Code.WRONG_RING, "changed", unknown=True), True),
        (Failure(Code.WRITE_TOO_OLD, "too old"), True),
        (Failure(Code.INVALID_REQUEST, "no"), False),
        (Failure(Code.DEADLINE_EXCEEDED, "late", unknown=True), False),
    ],
)
async def test_a_failed_write_follows_the_retry_policy_of_a_put(
    cluster: FakeCluster, ledger: StrongTable, failure: Failure, is_retried: bool
) -> None:
    def fail_each(node: FakeNode, link: Link, message: Raw) -> None:
        for number in range(1, len(message[5]) + 1):
            link.send(failed(message[1] | number << ITEM_ID_SHIFT, failure))

    cluster["n1"].rule(STRONG_PUTS, fail_each)
    errors = [each for each in await ledger.batch_put(INSERTS) if each != 1]
    count = count_writes(cluster["n1"])
    assert list_retries(cluster) == [failure.unknown] * (count if is_retried else 0)
    unknown = [isinstance(each, OutcomeUnknown) for each in errors]
    assert unknown == [failure.unknown] * (0 if is_retried else count)


async def test_closing_the_client_leaves_sent_writes_unknown(cluster: FakeCluster) -> None:
    arrived = asyncio.Queue[Raw]()
    for name in cluster.nodes:
        cluster[name].rule(STRONG_PUTS, lambda _, __, message: arrived.put_nowait(message))
    async with connect(cluster.seeds) as db:
        await linked(db)
        writing = asyncio.create_task(db.strong("ledger").batch_put(INSERTS))
        for _ in cluster.nodes:
            await arrived.get()
    assert all(isinstance(each, OutcomeUnknown) for each in await writing)
