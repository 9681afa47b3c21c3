"""Concurrent strong puts share a request per coordinator, and each still ends by itself."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
from fakes.cluster import FakeCluster, FakeNode, Raw, fake_cluster, hang_up, linked, refuse, silent
from fakes.strong_batches import KEYS, apply_in_silence, count_writes, list_retries

from dynamo.errors import Code, Failure
from dynamo.messages.events import Received
from dynamo.messages.kv import failed
from dynamo.messages.strong import ITEM_ID_SHIFT, STRONG_PUT, STRONG_PUTS, StrongPut
from dynamo.util.concurrency_limit import LIMIT_MIN
from dynamo.wire import Link
from dynamo_client import Conflict, Database, DynamoError, OutcomeUnknown, connect
from dynamo_client._cluster import calls, write_slots
from dynamo_client._cluster.admission import Admission
from dynamo_client._cluster.peer import IN_FLIGHT_MAX

ALONE = 3
"""The first puts of an idle client do not wait for others."""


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


def start_inserts(db: Database, keys: list[str] = KEYS, **options: Any) -> list[asyncio.Task[int]]:
    ledger = db.strong("ledger")
    return [asyncio.create_task(ledger.put(key, 1, if_absent=True, **options)) for key in keys]


async def insert(db: Database, keys: list[str] = KEYS, **options: Any) -> list[Any]:
    return await asyncio.gather(*start_inserts(db, keys, **options), return_exceptions=True)


def count_grouped(cluster: FakeCluster) -> int:
    return sum(map(count_writes, cluster.nodes.values()))


async def test_each_put_of_a_group_has_its_own_verdict(cluster: FakeCluster, db: Database) -> None:
    await db.strong("ledger").put(KEYS[-1], 7)
    assert not cluster.requests(STRONG_PUTS)
    *versions, conflict = await insert(db)
    assert versions == [1] * (len(KEYS) - 1)
    assert isinstance(conflict, Conflict)
    assert conflict.item.value == 7
    assert count_grouped(cluster) >= len(KEYS) - ALONE > len(cluster.requests(STRONG_PUTS))


async def test_puts_of_one_item_are_all_applied(db: Database) -> None:
    ledger = db.strong("ledger")
    versions = await asyncio.gather(*(ledger.put("k", number) for number in range(40)))
    assert sorted(versions) == [*range(1, 41)]
    assert (await ledger.get("k")).value == versions.index(40)


@pytest.mark.parametrize(
    "sizes",
    [[1] * 10 + [5000, 1], pytest.param([1] * (IN_FLIGHT_MAX + 10), marks=pytest.mark.slow)],
    ids=["a large value", "a full link"],
)
async def test_no_put_overtakes_a_group(
    cluster: FakeCluster, db: Database, sizes: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(write_slots, "ITEM_SLOTS_MAX", len(sizes))
    for node in cluster.nodes.values():
        node.rule(STRONG_PUTS, silent)
        node.rule(STRONG_PUT, silent)

    def list_operations(node: FakeNode) -> list[bytes]:
        rows = []
        for raw in node.asked:
            if raw[0] == STRONG_PUT:
                rows.append(StrongPut(*raw).operation)
            elif raw[0] == STRONG_PUTS:
                rows += [row[4] for row in raw[5]]
        return rows

    ledger = db.strong("ledger")
    puts = asyncio.gather(*[ledger.put("k", bytes(size), timeout_ms=60_000) for size in sizes])
    while sum(map(len, sent := [*map(list_operations, cluster.nodes.values())])) < len(sizes):
        await asyncio.sleep(0)
    puts.cancel()
    await asyncio.gather(puts, return_exceptions=True)
    busiest = max(sent, key=len)
    assert busiest == sorted([each for rows in sent for each in rows])[: len(busiest)]


@pytest.mark.slow
async def test_a_failover_is_not_taken_for_an_overload(
    cluster: FakeCluster, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 50.0)
    monkeypatch.setattr(calls, "FAILOVER_TIMEOUT_MS_MIN", 50.0)
    for node in cluster.nodes.values():
        node.rule(STRONG_PUTS, silent)
        node.rule(STRONG_PUT, silent)
    puts = start_inserts(db, ["k"] * (LIMIT_MIN + 50), timeout_ms=60_000)
    while sum(list_retries(cluster)) <= ALONE:
        await asyncio.sleep(0)
    late = start_inserts(db, ["other"], timeout_ms=60_000)
    await asyncio.sleep(0)
    db._router.calls.stop(calls.CLOSED)
    results = await asyncio.gather(*puts, *late, return_exceptions=True)
    assert {each.failure.message for each in results} == {calls.CLOSED.message}


async def test_large_values_get_single_puts(cluster: FakeCluster, db: Database) -> None:
    ledger = db.strong("ledger")
    await asyncio.gather(*(ledger.put(f"large-{key}", bytes(5000)) for key in KEYS))
    assert not cluster.requests(STRONG_PUTS)


async def test_an_unanswered_or_cancelled_put_delays_no_other(
    cluster: FakeCluster, db: Database
) -> None:
    def drop_first_response(node: FakeNode, link: Link, message: Raw) -> None:
        node.dropped_responses.add(message[1] | 1 << ITEM_ID_SHIFT)
        node.feed_later(Received(node.number(link), (message,)))

    cluster["n1"].rule(STRONG_PUTS, drop_first_response, times=1)
    pending = {*(puts := start_inserts(db))}
    await asyncio.sleep(0)
    puts[-1].cancel()
    while len(pending) > 1:
        _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
    assert not any(list_retries(cluster))
    assert db._router.calls.grouped == 1, "an answered put holds no slot"
    await cluster["n1"].stop()
    assert await pending.pop() == 1


@pytest.mark.parametrize("rule", [hang_up, silent, apply_in_silence])
async def test_unanswered_puts_fail_over_and_apply_once(
    cluster: FakeCluster, db: Database, monkeypatch: pytest.MonkeyPatch, rule: Any
) -> None:
    if rule is not hang_up:
        monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 50.0)
        monkeypatch.setattr(calls, "FAILOVER_TIMEOUT_MS_MIN", 50.0)
    cluster["n1"].rule(STRONG_PUTS, rule)
    assert await insert(db) == [1] * len(KEYS)
    assert sum(list_retries(cluster)) >= count_writes(cluster["n1"]) > 0


async def test_a_refused_group_is_sent_put_by_put(cluster: FakeCluster, db: Database) -> None:
    cluster["n1"].rule(STRONG_PUTS, refuse(Failure(Code.INVALID_REQUEST, "one key is off limits")))
    assert await insert(db) == [1] * len(KEYS)
    assert count_writes(cluster["n1"]) > 0
    assert not any(list_retries(cluster))


async def test_an_unknown_outcome_names_its_own_put(cluster: FakeCluster, db: Database) -> None:
    def apply_and_fail(node: FakeNode, link: Link, message: Raw) -> None:
        apply_in_silence(node, link, message)
        late = Failure(Code.DEADLINE_EXCEEDED, "late", unknown=True)
        for number in range(1, len(message[5]) + 1):
            link.send(failed(message[1] | number << ITEM_ID_SHIFT, late))

    cluster["n1"].rule(STRONG_PUTS, apply_and_fail)
    results = await insert(db)
    unknown = {key: each for key, each in zip(KEYS, results, strict=True) if each != 1}
    assert len(unknown) == count_writes(cluster["n1"]) > 0
    for key, error in unknown.items():
        assert isinstance(error, OutcomeUnknown)
        while not await db.strong("ledger").get(key):
            await asyncio.sleep(0)
        assert await db.outcome(error.operation_id) == "applied"


@pytest.mark.slow
async def test_each_put_keeps_its_deadline(cluster: FakeCluster, db: Database) -> None:
    for node in cluster.nodes.values():
        node.rule(STRONG_PUTS, silent)
        node.rule(STRONG_PUT, silent)
    patient = start_inserts(db, KEYS[:15], timeout_ms=60_000)
    hurried = await insert(db, KEYS[15:], timeout_ms=100)
    assert all(isinstance(each, OutcomeUnknown) for each in hurried)
    assert not any(each.done() for each in patient)
    db._router.calls.stop(calls.CLOSED)
    closed = await asyncio.gather(*patient, return_exceptions=True)
    assert all(isinstance(each, OutcomeUnknown) for each in closed)


async def test_closing_the_client_ends_the_puts_that_wait_for_their_group(db: Database) -> None:
    puts = start_inserts(db)
    await asyncio.sleep(0)
    db._router.calls.stop(calls.CLOSED)
    results = await asyncio.gather(*puts, return_exceptions=True)
    assert all(isinstance(each, DynamoError) for each in results)
    assert sum(isinstance(each, OutcomeUnknown) for each in results) <= ALONE


@pytest.mark.slow
async def test_groups_hold_only_what_has_a_slot(cluster: FakeCluster, db: Database) -> None:
    calls = db._router.calls
    calls.admission = Admission(calls.now_ms())
    calls.admission.slots = LIMIT_MIN
    keys = [f"k{number}" for number in range(LIMIT_MIN + 50)]
    assert await insert(db, keys) == [1] * len(keys)
    assert LIMIT_MIN // 2 < count_grouped(cluster) <= LIMIT_MIN
