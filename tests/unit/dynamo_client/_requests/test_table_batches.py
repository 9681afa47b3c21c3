"""Batches under node failures. Each item has its own result or error."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from fakes.cluster import (
    FakeCluster,
    FakeNode,
    fake_cluster,
    hang_up,
    linked,
    lost_answer,
    noticed,
    pass_minutes,
    refuse,
    reply,
    silent,
)

from dynamo.coordination import batch
from dynamo.errors import Code, Failure
from dynamo.messages.batch import (
    BATCH_GET,
    BATCH_PUT,
    ITEMS_AT_ONCE_MAX,
    REPLICA_GETS,
    REPLICA_RECORDS,
)
from dynamo.messages.catch_up import CATCH_UP_WATCH
from dynamo.messages.kv import GET, PUT, REPLICA_GET
from dynamo.operations.capacity import Capacity
from dynamo_client import (
    CannotDecode,
    Database,
    DeadlineExceeded,
    InvalidRequest,
    Item,
    OutcomeUnknown,
    Overloaded,
    QuorumNotReached,
    ValueTooLarge,
    Write,
    connect,
)
from dynamo_client._cluster import calls, discovery
from dynamo_client._cluster.calls import Calls
from dynamo_client._requests.batch import items as items_module
from dynamo_client._requests.batch.sub_batch import SubBatchSender
from dynamo_client.codecs import JSON, RAW

KEYS = [f"key-{number}" for number in range(40)]


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Database]:
    """Message counts require that a slow machine neither delays links nor triggers failover."""
    monkeypatch.setattr(discovery, "SETTLE_S", 60.0)
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 60_000.0)
    monkeypatch.setattr(calls, "FAILOVER_MS_MAX", 60_000.0)
    async with connect(cluster.seeds) as db:
        yield db


async def test_a_batch_at_r_1_reads_one_owner_unless_the_client_has_just_written(
    cluster: FakeCluster, db: Database
) -> None:
    await linked(db)
    catalog = db.table("catalog")
    await catalog.batch_get(KEYS)
    assert len(cluster.requests(REPLICA_GETS)) == 1
    await catalog.batch_put([(key, 1) for key in KEYS], w=1)
    assert values([*await catalog.batch_get(KEYS)]) == [1] * len(KEYS)
    assert len(cluster.requests(REPLICA_GETS)) == 4


def values(found: list[object]) -> list[object]:
    """The one value of each item."""
    assert all(isinstance(item, Item) for item in found), found
    return [item.value for item in found]  # type: ignore[attr-defined]


def all_written(contexts: list[object]) -> bool:
    return all(isinstance(context, bytes) for context in contexts)


def in_flight(db: Database) -> int:
    assert db._router is not None
    peers = db._router.links.peers.values()
    return db._router.calls.in_flight + sum(peer.in_flight for peer in peers)


async def first_owner(db: Database, cluster: FakeCluster) -> FakeNode:
    """Return the first key's first owner, which an idle client uses for the whole batch."""
    await db.table("cart").batch_get(KEYS[:1], r=1)
    (node,) = [node for node in cluster.nodes.values() if node.requests(REPLICA_GETS)]
    return node


@pytest.mark.parametrize(("count", "items"), [(3, 10), (1, 3 * ITEMS_AT_ONCE_MAX)])
async def test_writes_are_spread_over_owners(
    db: Database, cluster: FakeCluster, count: int, items: int
) -> None:
    """This holds even if all items have the same first owner."""
    each = [[Write("a", 1, sort_key=f"{n} {i}") for i in range(items)] for n in range(count)]
    results = await asyncio.gather(*[db.table("cart").batch_put(writes) for writes in each])
    assert all(map(all_written, results))
    assert [len(node.requests(BATCH_PUT)) for node in cluster.nodes.values()] == [1, 1, 1]


async def test_batch_sends_one_message_per_node(db: Database, cluster: FakeCluster) -> None:
    cart = db.table("cart")
    assert all_written(await cart.batch_put([(key, key) for key in KEYS]))
    assert len(cluster.requests(BATCH_PUT)) == 1
    assert values(await cart.batch_get(KEYS)) == KEYS
    assert len(cluster.requests(REPLICA_GETS)) == 2
    assert cluster.requests(PUT) == cluster.requests(REPLICA_GET) == []
    assert in_flight(db) == 0


async def test_contexts_match_their_items(db: Database) -> None:
    cart = db.table("cart")
    first = await cart.batch_put([(key, 1) for key in KEYS[:5]])
    second = [Write(key, 2, context) for key, context in zip(KEYS, first, strict=False)]
    assert all_written(await cart.batch_put([*second, Write("other", 3, sort_key="s")]))
    assert values(await cart.batch_get([*KEYS[:5], ("other", "s")])) == [2] * 5 + [3]
    await cart.put(KEYS[0], 3)
    (siblings,) = await cart.batch_get(KEYS[:1])
    assert isinstance(siblings, Item)
    assert sorted(siblings.values) == [2, 3]


async def test_invalid_batch_writes_nothing(db: Database, cluster: FakeCluster) -> None:
    cart = db.table("cart")
    for wrong, results in (
        ([("a", 1), ("b", 1), ("a", 2)], "twice"),
        ([("a", 1), ("", 1)], "0 bytes"),
        ([("a", 1), ("b",)], "each write must be"),
        ([("a", 1), Write("b", 1, ttl="soon")], "ttl must be"),
        ([(str(number), 1) for number in range(1001)], "1001 items, at most 1000"),
        ([(str(number), bytes(1 << 20)[:-10]) for number in range(17)], "bytes, at most 16777216"),
    ):
        with pytest.raises(InvalidRequest, match=results):
            await cart.batch_put(wrong)  # type: ignore[arg-type]
    with pytest.raises(InvalidRequest, match="1001 items"):
        await cart.batch_get(["a"] * 1001)
    assert cluster.requests(BATCH_PUT) == cluster.requests(REPLICA_GETS) == []
    assert await cart.batch_put([]) == await cart.batch_get([]) == []


async def test_item_errors_are_returned_in_place(db: Database) -> None:
    await db.table("cart", RAW).batch_put([("a", b"1"), ("b", b"\xff")])
    good, bad, missing = await db.table("cart", JSON).batch_get(["a", "b", "c"])
    assert isinstance(good, Item)
    assert good.value == 1
    assert isinstance(bad, CannotDecode)
    assert isinstance(missing, Item)
    assert not missing.found


@pytest.mark.slow
@pytest.mark.parametrize("rule", [hang_up, lost_answer, silent])
async def test_coordinator_failure_loses_no_item(
    db: Database, cluster: FakeCluster, rule: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another coordinator writes the items, with the same operation ids."""
    if rule is silent:
        monkeypatch.setattr(calls, "FAILOVER_MS_MAX", 1000.0)
    cart = db.table("cart")
    (await first_owner(db, cluster)).rule(BATCH_PUT, rule, 1)  # type: ignore[arg-type]
    assert all_written(await cart.batch_put([(key, key) for key in KEYS], timeout_ms=3000))
    first, second = ([write[4:6] for write in each[5]] for each in cluster.requests(BATCH_PUT))
    assert first == [(operation, not is_retried) for operation, is_retried in second]
    assert values(await cart.batch_get(KEYS)) == KEYS
    assert cluster.requests(PUT) == []
    assert in_flight(db) == 0


@pytest.mark.slow
@pytest.mark.parametrize("rule", [hang_up, silent])
async def test_replica_failure_loses_no_item(
    db: Database, cluster: FakeCluster, rule: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    cart = db.table("cart")
    await cart.batch_put([(key, key) for key in KEYS], w=3)
    monkeypatch.setattr(calls, "FAILOVER_MS_MAX", 100.0)
    (await first_owner(db, cluster)).rule(REPLICA_GETS, rule)  # type: ignore[arg-type]
    assert values(await cart.batch_get(KEYS)) == KEYS
    assert all(node.requests(REPLICA_GETS) for node in cluster.nodes.values())
    async with asyncio.timeout(10):
        while in_flight(db):  # the silent node is being probed
            await asyncio.sleep(0)


async def test_missed_quorum_is_not_reported_as_missing(db: Database, cluster: FakeCluster) -> None:
    cart = db.table("cart")
    await cart.batch_put([(key, key) for key in KEYS[:5]], w=3)
    for name in ("n1", "n2"):
        await cluster[name].stop()
    await noticed(db, cluster["n1"], cluster["n2"])
    found = await cart.batch_get(KEYS[:5], timeout_ms=1000)
    assert [type(error) for error in found] == [QuorumNotReached] * 5


@pytest.mark.slow
async def test_replicas_that_differ_are_merged(db: Database, cluster: FakeCluster) -> None:
    cart = db.table("cart")
    await cart.batch_put([(key, key) for key in KEYS], w=3)
    await cluster["n1"].stop()
    assert all_written(await cart.batch_put([(key, "new") for key in KEYS], timeout_ms=3000))
    await cluster["n1"].start()
    await linked(db)
    found = await cart.batch_get(KEYS, r=3, timeout_ms=3000)
    assert [sorted(item.values) for item in found if isinstance(item, Item)] == [
        sorted([key, "new"]) for key in KEYS
    ]


async def test_unknown_outcome_has_an_operation_id(db: Database, cluster: FakeCluster) -> None:
    for node in cluster.nodes.values():
        node.rule(BATCH_PUT, silent)
        node.rule(PUT, silent)
    results = await db.table("cart").batch_put([("a", 1), ("b", 2)], timeout_ms=60)
    assert all(isinstance(error, OutcomeUnknown) for error in results)
    for node in cluster.nodes.values():
        node.clear()
    assert isinstance(results[0], OutcomeUnknown)
    assert await db.outcome(results[0].operation_id) == "not applied"


async def test_expired_values_are_hidden(db: Database) -> None:
    cart = db.table("cart")
    assert all_written(await cart.batch_put([Write("ends", 1, ttl="30m"), ("stays", 2)]))
    assert values(await cart.batch_get(["ends", "stays"])) == [1, 2]
    pass_minutes(db, 31)
    found = await cart.batch_get(["ends", "stays"])
    assert [item.values for item in found if isinstance(item, Item)] == [[], [2]]


async def test_single_put_fallback_keeps_the_ttl(db: Database, cluster: FakeCluster) -> None:
    few = refuse(Failure(Code.QUORUM_NOT_REACHED, "1 of 2"))
    for node in cluster.nodes.values():
        node.rule(BATCH_PUT, few)
    written = await db.table("cart").batch_put([Write("a", 1, ttl="30m"), ("b", 2)])
    assert all_written(written)
    assert sorted(message[-1] for message in cluster.requests(PUT)) == [0, 30 * 60_000]


async def test_rebuilding_replica_is_skipped(db: Database, cluster: FakeCluster) -> None:
    await db.table("cart").batch_put([(key, key) for key in KEYS], w=3)
    nothing = reply(REPLICA_RECORDS, (None,) * len(KEYS), tuple(range(len(KEYS))))
    (await first_owner(db, cluster)).rule(REPLICA_GETS, nothing)
    assert values(await db.table("cart").batch_get(KEYS)) == KEYS
    assert cluster.requests(REPLICA_GET) == []


async def test_full_node_is_skipped(db: Database, cluster: FakeCluster) -> None:
    cluster["n1"].rule(BATCH_PUT, refuse(Failure(Code.OVERLOADED, "full", retry_after_ms=60_000)))
    for _ in range(2):
        assert all_written(await db.table("cart").batch_put([(str(n), n) for n in range(384)]))
    assert len(cluster["n1"].requests(BATCH_PUT)) == 1
    assert cluster.requests(PUT) == []


async def test_first_owners_write_when_quorums_do_not_overlap(
    db: Database, cluster: FakeCluster
) -> None:
    assert all_written(await db.table("cart").batch_put([(key, key) for key in KEYS], w=1))
    assert len(cluster.requests(BATCH_PUT)) == 3


@pytest.mark.slow
async def test_retries_do_not_amplify_an_overload(db: Database, cluster: FakeCluster) -> None:
    full = refuse(Failure(Code.OVERLOADED, "full", retry_after_ms=500))
    for node in cluster.nodes.values():
        node.rule(BATCH_PUT, full)
        node.rule(PUT, full)
    writes = [(number, number) for number in map(str, range(400))]
    results = await db.table("cart").batch_put(writes, timeout_ms=3000)
    assert all(isinstance(error, Overloaded) for error in results)
    assert len(cluster.requests(PUT)) < 300


@pytest.mark.parametrize("reads", ["server", "client"])
async def test_coordinated_reads(cluster: FakeCluster, reads: str) -> None:
    async with connect(cluster.seeds, reads=reads) as db:  # type: ignore[arg-type]
        cart = db.table("cart")
        await cart.batch_put([(key, key) for key in KEYS])
        assert values(await cart.batch_get(KEYS, blocking_repair=reads == "client")) == KEYS
    assert len(cluster.requests(BATCH_GET)) == 3
    assert cluster.requests(GET) == cluster.requests(REPLICA_GETS) == []


async def test_large_values_span_several_responses(db: Database, cluster: FakeCluster) -> None:
    table = db.table("cart", RAW)
    large = [(key, bytes([number]) * 400_000) for number, key in enumerate(KEYS[:12])]
    assert all_written(await table.batch_put(large, timeout_ms=5000))
    assert values(await table.batch_get(KEYS[:12], timeout_ms=5000)) == [v for _, v in large]
    assert len(cluster.requests(REPLICA_GETS)) > 3


async def test_items_beyond_the_byte_limit_fail_individually(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = db.table("cart", RAW)
    await table.batch_put([(key, bytes(1000)) for key in KEYS[:4]])
    monkeypatch.setattr(items_module, "BATCH_BYTES_MAX", 2500)
    found = await table.batch_get(KEYS[:4])
    assert [type(item) for item in found] == [Item, Item, ValueTooLarge, ValueTooLarge]


async def test_items_beyond_the_coordinator_limit_are_not_retried(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batch, "ANSWERS_BYTES_MAX", 2500)
    async with connect(cluster.seeds, reads="server") as db:
        table = db.table("cart", RAW)
        await table.batch_put([(key, bytes(1000)) for key in KEYS])
        kinds = [type(item) for item in await table.batch_get(KEYS)]
    assert kinds.count(Item) == 2 * len(cluster.requests(BATCH_GET))
    assert kinds.count(ValueTooLarge) == len(KEYS) - kinds.count(Item)
    assert cluster.requests(GET) == []


@pytest.mark.slow
async def test_a_session_reads_its_own_batches(db: Database, cluster: FakeCluster) -> None:
    """The preferred replica has missed the writes, and does not say so."""
    cluster["n1"].rule(CATCH_UP_WATCH, silent)
    await cluster["n1"].stop()
    cart = db.session().table("cart")
    assert all_written(await cart.batch_put([(key, key) for key in KEYS], timeout_ms=3000))
    await cluster["n1"].start()
    await linked(db)
    plain = await db.table("cart").batch_get(KEYS, r=1)
    assert any(isinstance(item, Item) and not item.found for item in plain)
    assert values(await cart.batch_get(KEYS, r=1, timeout_ms=3000)) == KEYS


async def test_in_flight_limit_is_fifo() -> None:
    room = Capacity(3)
    assert await room.acquire(2, 1000)
    assert not await room.acquire(2, 10)
    assert await room.acquire(1, 1000)
    room.release(3)
    assert await room.acquire(3, 1000)


async def test_one_batch_resumes_per_loop_iteration() -> None:
    sender, passes, resumed = SubBatchSender(Calls()), 0, list[int]()

    async def ask() -> None:
        await sender.send_all([])  # completes immediately
        resumed.append(passes)

    batches = [asyncio.create_task(ask()) for _ in range(4)]
    await asyncio.sleep(0)
    batches[2].cancel()
    while len(resumed) < 3:
        passes += 1
        await asyncio.sleep(0)
    assert len(set(resumed)) == 3, "two of them in one pass"
    assert passes < 10
    await sender.send_all([])  # a later batch does not wait


async def test_batch_that_times_out_in_the_queue_writes_nothing(
    db: Database, cluster: FakeCluster
) -> None:
    assert db._operations is not None
    await db._operations._in_flight.acquire(1024, 1000)
    with pytest.raises(DeadlineExceeded, match="other batches"):
        await db.table("cart").batch_put([("a", 1)], timeout_ms=20)
    assert cluster.requests(BATCH_PUT) == []


async def test_closing_the_client_leaves_a_sent_batch_unknown(cluster: FakeCluster) -> None:
    arrived = asyncio.Event()
    for node in cluster.nodes.values():
        node.rule(BATCH_PUT, lambda *_: arrived.set())
    async with connect(cluster.seeds) as db:
        writing = asyncio.ensure_future(db.table("cart").batch_put([("a", 1)]))
        await arrived.wait()
    assert [type(error) for error in await writing] == [OutcomeUnknown]
