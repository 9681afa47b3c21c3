"""Write retries keep one operation id and report the outcome accurately."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from fakes.cluster import (
    FakeCluster,
    FakeNode,
    Raw,
    fake_cluster,
    hang_up,
    linked,
    lost_answer,
    noticed,
    owners_of,
    pass_minutes,
    refuse,
    reply,
    silent,
)

from dynamo.errors import Code, Failure
from dynamo.messages.kv import CLUSTER_REQUEST, PUT, PUT_RESPONSE, failed
from dynamo.wire import Link
from dynamo_client import (
    Database,
    InvalidRequest,
    OutcomeUnknown,
    Overloaded,
    QuorumNotReached,
    TooManySiblings,
    Unavailable,
    connect,
)
from dynamo_client._cluster import calls
from dynamo_client._cluster.budget import PROBE_INTERVAL_MS

CART = 1
BUSY = Failure(Code.OVERLOADED, "busy", retry_after_ms=1)
FULL = Failure(Code.OVERLOADED, "this node is rejecting writes: disk full", retry_after_ms=60_000)
NO_QUORUM = Failure(Code.QUORUM_NOT_REACHED, "", 2, 1, 1, (("nx", "unreachable"),))


@pytest.fixture(autouse=True)
def slow_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a loaded machine from triggering failover."""
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 5000.0)


@pytest.fixture
def fast_failover(slow_failover: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 10.0)
    monkeypatch.setattr(calls, "FAILOVER_TIMEOUT_MS_MIN", 10.0)


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


def bodies(cluster: FakeCluster) -> set[tuple[object, ...]]:
    """Return the distinct puts, ignoring request id, timeout, epoch and retry flag."""
    return {message[4:-2] for message in cluster.requests(PUT)}


def retry_flags(cluster: FakeCluster) -> list[object]:
    return [message[-2] for message in cluster.requests(PUT)]


async def test_lost_response_is_retried_with_the_same_operation_id(
    db: Database, cluster: FakeCluster
) -> None:
    first, second, _ = owners_of(cluster, CART, b"alice")
    first.rule(PUT, lost_answer, times=1)
    await db.table("cart").put("alice", 1)
    assert len(first.requests(PUT)) == len(second.requests(PUT)) == 1
    assert len(bodies(cluster)) == 1
    assert retry_flags(cluster) == [False, True]
    assert (await db.table("cart").get("alice")).values == [1]


@pytest.mark.usefixtures("fast_failover")
async def test_silent_coordinator_fails_over(db: Database, cluster: FakeCluster) -> None:
    first, second, _ = owners_of(cluster, CART, b"alice")
    first.rule(PUT, silent)
    await linked(db)  # the first owner is tried only if it is connected
    await db.table("cart").put("alice", 1)
    assert len(second.requests(PUT)) >= 1
    assert all(message[-2] for message in second.requests(PUT)), "marked as a retry"
    assert len(bodies(cluster)) == 1
    assert retry_flags(cluster).count(False) <= 1


@pytest.mark.parametrize("code", [Code.OVERLOADED, Code.NOT_SERVING, Code.CORRUPT_DATA])
async def test_rejected_write_fails_over(db: Database, cluster: FakeCluster, code: Code) -> None:
    first, second, _ = owners_of(cluster, CART, b"alice")
    first.rule(PUT, refuse(Failure(code)))
    await db.table("cart").put("alice", 1)
    assert len(second.requests(PUT)) == 1
    assert len(bodies(cluster)) == 1
    assert retry_flags(cluster) == [False, False], "the first has surely not applied it"


async def test_ring_refresh_is_shared(db: Database, cluster: FakeCluster) -> None:
    asked = len(cluster.requests(CLUSTER_REQUEST))
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(Failure(Code.WRONG_RING)), times=2)
    cart = db.table("cart")
    await asyncio.gather(*(cart.put(f"k{number}", number) for number in range(6)))
    assert asked < len(cluster.requests(CLUSTER_REQUEST)) <= asked + 3


async def test_cluster_overload_is_retried_after_a_backoff(
    db: Database, cluster: FakeCluster
) -> None:
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(BUSY), times=1)
    await db.table("cart").put("alice", 1)
    assert len(cluster.requests(PUT)) == 4
    assert len(bodies(cluster)) == 1


@pytest.mark.slow
@pytest.mark.parametrize("retry_after_ms", [1, 60_000], ids=["budget", "time"])
async def test_overload_until_the_deadline_is_not_applied(
    db: Database, cluster: FakeCluster, retry_after_ms: int
) -> None:
    """The write fails once the next pause would pass the deadline."""
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(BUSY._replace(retry_after_ms=retry_after_ms)))
    with pytest.raises(Overloaded) as error:
        await db.table("cart").put("alice", 1, timeout_ms=1500)
    assert error.value.outcome == "not applied"
    assert error.value.failure.retry_after_ms == retry_after_ms


@pytest.mark.slow
async def test_the_retry_budget_ends_retries_under_overload(
    db: Database, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 5000.0)  # timeouts would spend budget too
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(BUSY))
    cart = db.table("cart")
    puts = [cart.put(f"k{number}", 1, timeout_ms=2000) for number in range(100)]
    answers = await asyncio.gather(*puts, return_exceptions=True)
    assert all(isinstance(answer, Overloaded) for answer in answers)
    probes = 2000 / PROBE_INTERVAL_MS * len(cluster.nodes)
    first_rounds, retries = 100 * len(cluster.nodes), calls.RETRY_BURST
    assert len(cluster.requests(PUT)) <= first_rounds + retries + 10 + probes


async def test_no_put_fails_while_one_node_is_full_and_the_budget_is_gone(
    db: Database, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A third of all puts reach the full node first, which exceeds the retry budget."""
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 1000.0)  # no failover on a loaded machine
    cluster["n1"].rule(PUT, refuse(FULL))
    router = db._require_router()
    while router.calls.retries.spend():
        """Exhaust the retry budget."""
    cart = db.table("cart")
    await asyncio.gather(*(cart.put(f"k{number}", 1) for number in range(150)))
    refused = len(cluster["n1"].requests(PUT))
    assert refused > 1
    for peer in router.links.peers.values():
        peer.waiting_since_ms = 1.0  # as on a loaded machine, every node seems silent
    await asyncio.gather(*(cart.put(f"l{number}", 1) for number in range(150)))
    assert len(cluster["n1"].requests(PUT)) == refused


async def test_missed_quorum_fails_fast_with_counts(db: Database, cluster: FakeCluster) -> None:
    for node in cluster.nodes.values():
        node.rule(PUT, refuse(NO_QUORUM))
    with pytest.raises(QuorumNotReached) as error:
        await db.table("cart").put("alice", 1)
    assert error.value.outcome == "not applied"
    assert (error.value.failure.needed, error.value.failure.got) == (2, 1)
    assert len(cluster.requests(PUT)) == 1


async def test_partitioned_coordinator_fails_over(db: Database, cluster: FakeCluster) -> None:
    first, second, third = owners_of(cluster, CART, b"alice")
    causes = ((second.name, "unreachable"), (third.name, "unreachable"))
    first.rule(PUT, refuse(NO_QUORUM._replace(causes=causes)))
    await db.table("cart").put("alice", 1)
    assert len(cluster.requests(PUT)) == 2


async def test_unknown_outcome_has_a_checkable_operation_id(
    db: Database, cluster: FakeCluster
) -> None:
    first, *others = owners_of(cluster, CART, b"alice")
    first.rule(PUT, lost_answer)
    for other in others:
        other.rule(PUT, refuse(NO_QUORUM))
    with pytest.raises(OutcomeUnknown) as error:
        await db.table("cart").put("alice", 1)
    assert error.value.outcome == "unknown"
    assert error.value.failure.needed == 2
    assert await db.outcome(error.value.operation_id) == "applied"


@pytest.mark.slow
@pytest.mark.usefixtures("fast_failover")
async def test_a_write_that_never_arrived_is_fenced_off(db: Database, cluster: FakeCluster) -> None:
    for node in cluster.nodes.values():
        node.rule(PUT, silent)
    with pytest.raises(OutcomeUnknown) as error:
        await db.table("cart").put("alice", 1, timeout_ms=50)
    assert error.value.failure.code is Code.DEADLINE_EXCEEDED
    assert len(bodies(cluster)) == 1
    assert await db.outcome(error.value.operation_id) == "not applied"
    assert not (await db.table("cart").get("alice")).found


async def test_invalid_request_after_a_lost_attempt_is_unknown(
    db: Database, cluster: FakeCluster
) -> None:
    first, second, _ = owners_of(cluster, CART, b"alice")
    first.rule(PUT, hang_up, times=1)
    second.rule(PUT, refuse(Failure(Code.TOO_MANY_SIBLINGS)))
    with pytest.raises(OutcomeUnknown):
        await db.table("cart").put("alice", 1)
    second.clear()
    second.rule(PUT, refuse(Failure(Code.TOO_MANY_SIBLINGS)))
    first.rule(PUT, refuse(Failure(Code.TOO_MANY_SIBLINGS)))
    with pytest.raises(TooManySiblings):
        await db.table("cart").put("alice", 1)


async def test_write_too_old_is_retried_with_a_later_timestamp(
    db: Database, cluster: FakeCluster
) -> None:
    first, *_ = owners_of(cluster, CART, b"alice")
    first.rule(PUT, refuse(Failure(Code.WRITE_TOO_OLD)), times=3)
    await db.table("cart").put("alice", 1)
    operations = [message[9] for message in first.requests(PUT)]
    assert len(set(operations)) == 4
    assert operations == sorted(operations)


async def test_too_old_after_a_lost_attempt_is_unknown(db: Database, cluster: FakeCluster) -> None:
    first, second, _ = owners_of(cluster, CART, b"alice")
    first.rule(PUT, hang_up, times=1)
    second.rule(PUT, refuse(Failure(Code.WRITE_TOO_OLD)))
    with pytest.raises(OutcomeUnknown):
        await db.table("cart").put("alice", 1)
    assert len(bodies(cluster)) == 1


async def test_with_no_node_at_all_a_write_is_not_applied_at_once(cluster: FakeCluster) -> None:
    async with connect(cluster.seeds, timeout_ms=60_000) as db:
        await cluster.stop()
        await noticed(db, *cluster.nodes.values())
        with pytest.raises(QuorumNotReached, match="unreachable") as error:
            await db.table("cart").put("alice", 1)
        assert error.value.outcome == "not applied"
        assert {node for node, _ in error.value.failure.causes} == set(cluster.nodes)
        with pytest.raises(QuorumNotReached):
            await db.table("cart").get("alice")


async def test_one_dead_node_of_three_is_not_noticed(db: Database, cluster: FakeCluster) -> None:
    cart = db.table("cart")
    await asyncio.gather(*(cart.put(f"k{number}", number) for number in range(20)))
    await cluster["n2"].stop()
    for number in range(20):
        item = await cart.get(f"k{number}")
        await cart.put(f"k{number}", -number, item.context)
        assert (await cart.get(f"k{number}")).values == [-number]


async def test_two_dead_nodes_of_three_leave_r1_and_w1(db: Database, cluster: FakeCluster) -> None:
    cart = db.table("cart")
    await cluster["n2"].stop()
    await cluster["n3"].stop()
    await noticed(db, cluster["n2"], cluster["n3"])
    with pytest.raises(QuorumNotReached) as error:
        await cart.put("alice", 1)
    assert (error.value.failure.needed, error.value.outcome) == (2, "not applied")
    with pytest.raises(QuorumNotReached) as failed_read:
        await cart.get("alice")
    assert (failed_read.value.failure.needed, failed_read.value.failure.got) == (2, 1)
    await cart.put("alice", 1, w=1)
    assert (await cart.get("alice", r=1)).values == [1]


@pytest.mark.slow
async def test_a_node_that_returns_is_used_again(db: Database, cluster: FakeCluster) -> None:
    first, *_ = owners_of(cluster, CART, b"alice")
    await first.stop()
    await db.table("cart").put("alice", 1)
    await first.start()
    while not first.requests(PUT):
        item = await db.table("cart").get("alice")
        await db.table("cart").put("alice", 2, item.context)
    assert (await db.table("cart").get("alice")).values == [2]


async def test_malformed_operation_id_is_rejected(db: Database) -> None:
    with pytest.raises(InvalidRequest, match="operation id"):
        await db.outcome("nonsense")


async def test_protocol_violation_closes_the_link(db: Database, cluster: FakeCluster) -> None:
    first, second, _ = owners_of(cluster, CART, b"alice")
    first.rule(PUT, reply(30, "no context"))
    await db.table("cart").put("alice", 1)
    assert len(second.requests(PUT)) == 1


@pytest.mark.usefixtures("fast_failover")
async def test_duplicate_response_frees_one_slot(db: Database, cluster: FakeCluster) -> None:
    """The node is silent in the first round and is tried again in the second."""
    first, second, third = owners_of(cluster, CART, b"alice")
    late: list[tuple[Link, int]] = []

    def twice_busy(node: FakeNode, link: Link, message: Raw) -> None:
        late.append((link, message[1]))
        if len(late) == 2:
            for link, id in late:
                link.send(failed(id, BUSY))

    first.rule(PUT, twice_busy, times=2)
    second.rule(PUT, refuse(BUSY), times=1)
    third.rule(PUT, refuse(BUSY), times=1)
    await linked(db)  # the first owner is tried only if it is connected
    await db.table("cart").put("alice", 1)
    assert len(late) == 2
    assert [peer.in_flight for peer in db._require_router().links.peers.values()] == [0, 0, 0]


@pytest.mark.slow
async def test_timeout_includes_the_last_failure(db: Database, cluster: FakeCluster) -> None:
    """Repeated rejections are followed by an attempt that is still pending."""
    answered: set[str] = set()

    def once(node: FakeNode, link: Link, message: Raw) -> None:
        if node.name not in answered:
            answered.add(node.name)
            link.send(failed(message[1], FULL._replace(retry_after_ms=1)))

    for node in cluster.nodes.values():
        node.rule(PUT, once)
    with pytest.raises(OutcomeUnknown, match="no answer in time") as caught:
        await db.table("cart").put("alice", 1, timeout_ms=400)
    assert "before that: this node is rejecting writes: disk full" in str(caught.value)


@pytest.mark.parametrize("refusing", [0, 1])
@pytest.mark.parametrize("failure", [Failure(Code.NOT_SERVING), BUSY, NO_QUORUM])
async def test_non_owners_are_tried_when_no_owner_is_connected(
    failure: Failure, refusing: int
) -> None:
    async with fake_cluster(5) as cluster, connect(cluster.seeds) as db:
        await linked(db)
        owners = owners_of(cluster, CART, b"alice")
        others = [node for node in cluster.nodes.values() if node not in owners]
        others[refusing].rule(PUT, refuse(failure))
        others[1 - refusing].rule(PUT, reply(PUT_RESPONSE, b"", 1))
        for owner in owners:
            await owner.stop()
        await noticed(db, *owners)
        await db.table("cart").put("alice", 1)
        assert len(others[1 - refusing].requests(PUT)) == 1


@pytest.mark.parametrize("failure", [Failure(Code.NOT_SERVING), NO_QUORUM])
async def test_uncertain_write_rejected_by_non_owners_waits_for_owners(failure: Failure) -> None:
    async with fake_cluster(5) as cluster, connect(cluster.seeds) as db:
        await linked(db)
        first, *rest = owners_of(cluster, CART, b"alice")
        for owner in rest:
            await owner.stop()
        await noticed(db, *rest)
        others = [node for node in cluster.nodes.values() if node not in (first, *rest)]
        for other in others:
            other.rule(PUT, refuse(failure))
        first.rule(PUT, silent)
        writing = asyncio.ensure_future(db.table("cart").put("alice", 1, timeout_ms=20_000))
        while not first.requests(PUT):
            await asyncio.sleep(0)
        await first.stop()
        while not all(other.requests(PUT) for other in others):
            await asyncio.sleep(0)
        first.clear()
        assert not writing.done()
        first.rule(PUT, reply(PUT_RESPONSE, b"", 1))
        await first.start()
        await writing
        assert retry_flags(cluster) == [False, True, True, True]


@pytest.mark.slow
@pytest.mark.parametrize("in_batch", [False, True])
async def test_timestamp_rejection_resamples_the_clocks(
    db: Database, cluster: FakeCluster, in_batch: bool
) -> None:
    await linked(db)
    pass_minutes(db, 60)
    cart, before = db.table("cart"), len(cluster.requests(CLUSTER_REQUEST))
    if in_batch:
        (result,) = await cart.batch_put([("k", 1)], timeout_ms=150)
        assert isinstance(result, Unavailable)
    else:
        with pytest.raises(Unavailable, match="ahead of this node's clock"):
            await cart.put("k", 1, timeout_ms=150)
    await cart.put("k", 2)
    assert (await cart.get("k")).values == [2]
    assert len(cluster.requests(CLUSTER_REQUEST)) == before + len(cluster.nodes), "each one once"
