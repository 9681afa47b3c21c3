"""A blocking caller's first round trip, which the simulator does not run, against a model."""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Any

import pytest
from fakes.cluster import (
    FakeCluster,
    FakeNode,
    hang_up,
    linked,
    lost_answer,
    refuse,
    reply,
    silent,
)
from fakes.cluster_thread import ClusterThread, cluster_thread
from processes.cluster_process import until
from timing.generous_timeouts import delay_failover

from dynamo.errors import Code, Failure
from dynamo.messages.events import Received
from dynamo.messages.kv import (
    DIGEST_ONLY,
    PUT,
    REPLICA_DIGEST,
    REPLICA_GET,
    REPLICA_RECORD,
    REPLICA_REFUSED,
)
from dynamo.messages.membership import NEW_EPOCH
from dynamo.messages.query import QUERY
from dynamo.messages.register_reads import BALLOTS, REGISTER_GETS, REGISTER_VOTES
from dynamo.messages.strong import STRONG_PUT
from dynamo.util.build import BUILD
from dynamo.wire import Link
from dynamo.wire.link import KIND_PING
from dynamo_client._cluster import calls
from dynamo_client._cluster.calls import Calls
from dynamo_client.sync import RAW, Database, InvalidRequest, PermissionDenied, connect
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="borrowing needs epoll")


@pytest.fixture
def cluster() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


@pytest.fixture
def counts(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Count the first rounds, those that were continued, and the calls that began by themselves."""
    if BUILD == "compiled":
        pytest.skip("calls between compiled modules cannot be patched")
    counts: Counter[str] = Counter()

    def count(name: str, method: Any) -> Any:
        return lambda *args, **options: counts.update([name]) or method(*args, **options)

    for name in ("reserve_id", "adopt", "begin"):
        monkeypatch.setattr(Calls, name, count(name, getattr(Calls, name)))
    return counts


def delay(node: FakeNode, link: Link, message: Any) -> None:
    asyncio.get_running_loop().call_later(0.008, node.feed, Received(node.number(link), (message,)))


def send_first(extra: Any, node: FakeNode, link: Link, message: Any) -> None:
    link.send(extra)
    node.feed(Received(node.number(link), (message,)))


def answer_stale(node: FakeNode, link: Link, message: Any) -> None:
    if message[0] == REPLICA_GET:
        link.send(
            (REPLICA_DIGEST if message[3] == DIGEST_ONLY else REPLICA_RECORD, message[1], None)
        )
    else:
        count = len(message[3])
        fields = [() if message[2] == BALLOTS else (each,) * count for each in (1, b"stale", 0)]
        link.send((REGISTER_VOTES, message[1], ((0, "n1", 0),) * count, *fields))


EXTRAS = (KIND_PING,), (NEW_EPOCH, 0, 1), (REPLICA_RECORD, 1, None)
COMMON = [delay, hang_up, reply(REPLICA_RECORD, 7), *[partial(send_first, each) for each in EXTRAS]]
READ_FAULTS = [*COMMON, silent, reply(REPLICA_REFUSED, "rebuilding"), *[answer_stale] * 4]
WRITE_FAULTS = [*COMMON, lost_answer, refuse(Failure(Code.NOT_SERVING, "stopping"))]


def arm_one_node(rng: Random, name: str, cluster: FakeCluster) -> None:
    for node in cluster.nodes.values():
        node.clear()
    for kind in (REPLICA_GET, REGISTER_GETS):
        cluster[name].rule(kind, rng.choice(READ_FAULTS), times=1)
    for kind in (PUT, STRONG_PUT):
        cluster[name].rule(kind, rng.choice(WRITE_FAULTS), times=1)


def check_steps(
    db: Database, rng: Random, steps: int, prefix: str, arm: Callable[[], None]
) -> None:
    """A write that was applied twice would leave a sibling, or skip a version."""
    plain, strong = db.table("cart", RAW), db.strong("ledger", RAW)
    histories: dict[str, list[bytes]] = {f"{prefix}{number}": [] for number in range(4)}
    for _ in range(steps):
        arm()
        key, history = rng.choice(list(histories.items()))
        if rng.random() < 0.4:
            history.append(value := rng.randbytes(rng.choice([1, 1, 1000, 100_000])))
            plain.update(key, lambda _, value=value: value, w=3)
            strong.update(key, lambda _, value=value: value)
        found = strong.get(key)
        assert plain.get(key).values == found.values == history[-1:]
        assert found.version == len(history)


async def assert_no_slot_is_held(router: Any) -> None:
    await until(lambda: not router.calls.in_flight, "every call has ended")
    assert [peer.in_flight for peer in router.links.peers.values()] == [0, 0, 0]
    assert router.calls.large_write_bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *[pytest.param(at, marks=pytest.mark.long) for at in range(1, 12)]]
)
def test_requests_match_a_model_while_a_node_misbehaves(
    cluster: ClusterThread, counts: Counter[str], seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_client._cluster.connections.SHORT_LIVED_S", 0.0)
    rng, threads = Random(seed), 3 if seed % 4 == 3 else 1

    def arm() -> None:
        name = rng.choice(["n1", "n2", "n3"]) if threads == 1 else "n1"
        cluster.do(partial(arm_one_node, rng, name))

    with connect(cluster.seeds) as db, ThreadPoolExecutor(threads) as pool:
        list(
            pool.map(
                lambda at: check_steps(db, Random(seed + at), 120 // threads, str(at), arm),
                range(threads),
            )
        )
        db.wait(partial(assert_no_slot_is_held, db._database._router))
    assert threads > 1 or 0 < counts["adopt"] < counts["reserve_id"]


def run_until_short(counts: Counter[str], request: Callable[[], object]) -> None:
    """Repeat a request until it needs no call. On a loaded machine it may be hedged."""
    for _ in range(1000):
        counts.clear()
        request()
        if counts.keys() == {"reserve_id"}:
            return
    pytest.fail(f"no request ended in its first round: {counts}")


@pytest.mark.parametrize("kind", [REPLICA_GET, REGISTER_GETS, PUT, STRONG_PUT])
def test_a_first_round_sends_what_the_state_machine_sends(
    cluster: ClusterThread, counts: Counter[str], kind: int
) -> None:
    is_write, sent = kind in (PUT, STRONG_PUT), set()

    def take_messages(nodes: FakeCluster) -> None:
        """Leave out the ids and the timeout."""
        sent.clear()
        sent.update((*at[3:9], *at[10:]) if is_write else at[2:-1] for at in nodes.requests(kind))
        for node in nodes.nodes.values():
            node.asked.clear()

    def request(table: Any) -> Any:
        return table.put("k", 1, ttl="1h", sort_key="s") if is_write else table.get("k")

    with connect(cluster.seeds) as db:
        table = db.table("session") if kind in (PUT, REPLICA_GET) else db.strong("ledger")
        table.put("k", 1)
        db.wait(lambda: request(table._table))
        cluster.do(take_messages)
        expected = set(sent)
        run_until_short(counts, lambda: [cluster.do(take_messages), request(table)])
        cluster.do(take_messages)
    assert len(sent & expected) >= (1 if is_write else 2)


def test_a_valid_timeout_does_not_vouch_for_an_equal_invalid_one(cluster: ClusterThread) -> None:
    with connect(cluster.seeds) as db:
        table = db.table("session")
        table.put("k", 1)
        for _ in range(2):
            with pytest.raises(InvalidRequest):
                table.put("k", 1, timeout_ms=True)
            with pytest.raises(InvalidRequest):
                table.get("k", timeout_ms=True)


@pytest.mark.slow
def test_a_page_ends_in_its_first_round_or_is_continued(
    cluster: ClusterThread, counts: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo_client._cluster.connections.SHORT_LIVED_S", 0.0)
    written = [("k", 1, None, ""), ("k", 2, None, "k\0\1"), ("k", 3, None, "s")]

    def query() -> None:
        entries = table.query("k")
        assert [
            (at.key.decode(), at.value, None, at.sort_key.decode()) for at in entries
        ] == written
        assert entries.cursor is None

    def arm(fault: Any, nodes: FakeCluster) -> None:
        def fail_once(*arguments: Any) -> None:
            for node in nodes.nodes.values():
                node.clear()
            fault(*arguments)

        for node in nodes.nodes.values():
            node.rule(QUERY, fail_once)

    with connect(cluster.seeds) as db:
        table = db.table("cart")
        table.batch_put(written)
        for fault in WRITE_FAULTS:
            run_until_short(counts, query)
            cluster.do(partial(arm, fault))
            query()
        db.wait(partial(assert_no_slot_is_held, db._database._router))


def test_a_get_without_a_coroutine_equals_one_with_it(
    cluster: ClusterThread, counts: Counter[str]
) -> None:
    def compare(table: Any, key: str) -> None:
        items = table.get(key, sort_key="s"), table.get(key, sort_key="s", timeout_ms=20_000)
        assert len({(repr(item), item.found and item.expires_at) for item in items}) == 1
        assert items[0].found == (key == "live")
        with pytest.raises(InvalidRequest):
            table.get(7)

    with connect(cluster.seeds) as db:
        for table in (db.table("session"), db.strong("ledger")):
            for key in ("live", "deleted"):
                table.put(key, 1, sort_key="s", ttl="1h")
            table.delete("deleted", sort_key="s")
            for key in ("live", "deleted", "missing"):
                run_until_short(counts, partial(compare, table, key))


@pytest.mark.slow
def test_a_put_that_outlasts_its_first_round_is_hedged(
    cluster: ClusterThread, counts: Counter[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_failover(monkeypatch)
    flags: list[bool] = []

    def ignore_first_attempts(nodes: FakeCluster) -> None:
        def ignore(node: FakeNode, link: Link, message: Any) -> None:
            flags.append(message[-2])
            if message[-2]:
                node.feed(Received(node.number(link), (message,)))

        for node in nodes.nodes.values():
            node.rule(PUT, ignore)

    with connect(cluster.seeds) as db:
        table = db.table("cart")
        db.wait(partial(linked, db._database))
        run_until_short(counts, partial(table.get, "k"))
        monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 25.0)
        cluster.do(ignore_first_attempts)
        context = None
        for number in range(20):  # the loop's thread may be busy, and then takes the put
            counts.clear()
            flags.clear()
            context = table.put("k", number, context)
            assert flags.count(False) == 1 <= flags.count(True)  # a slow retry fails over too
            if has_continued := counts["adopt"] == 1:
                break
        assert has_continued
        assert table.get("k").values == [number]
        db.wait(partial(assert_no_slot_is_held, db._database._router))


def test_a_get_checks_the_connections_timeout(cluster: ClusterThread) -> None:
    with connect(cluster.seeds, timeout_ms=float("inf")) as db:
        for table in [db.table("session"), db.strong("ledger")] * 20:
            with pytest.raises(InvalidRequest):
                table.get("k")


@pytest.mark.slow
def test_first_rounds_use_tls_and_obey_grants(counts: Counter[str]) -> None:
    with ThreadedCluster(1, secure=True) as nodes, connect(nodes.seeds, tls=nodes.tls) as root:
        root.security.create_role("app")
        root.security.grant("app", "write", "session")
        root.security.create_user("app", roles=["app"])
        with connect(nodes.seeds, tls=nodes._cluster.client_tls("app")) as db:
            table, value = db.table("session"), bytes(50_000)
            run_until_short(counts, lambda: table.update("k", lambda _: value))
            assert table.get("k").value == value
            for denied in (db.table("cart"), db.strong("ledger")):
                for request in (denied.get, partial(denied.put, value=1)):
                    with pytest.raises(PermissionDenied):
                        request("k")
