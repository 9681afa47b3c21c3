"""Cold requests wait without holding up others, and order is kept wherever it matters."""

from itertools import combinations
from random import Random
from typing import Any

import pytest
from clusters.single_node import SingleNode
from mutations.catalog import RARE, apply_mutation

from dynamo.kernel import cold_reads
from dynamo.kernel.cold_reads import PARKED_MS_MAX, WARM_MS, ColdReadGate
from dynamo.messages.batch import BATCH_GET, REPLICA_GETS, BatchGet
from dynamo.messages.events import ClientGone, Received
from dynamo.messages.kv import CLUSTER_REQUEST, GET, REPLICA_GET, REPLICA_SCAN, Get
from dynamo.messages.membership import EPOCH_MESSAGE
from dynamo.messages.register_reads import BALLOTS, REGISTER_GETS
from dynamo.model.keys import register_key
from dynamo.model.types import ItemKey
from dynamo.ports import Prefetcher
from dynamo.testing.cluster.in_memory import CART

KEYS = [ItemKey(b"\0\0\0\0\0\1key %d\0\1" % number) for number in range(6)]
HOT, COLD = KEYS[:2]


class FakeCache(Prefetcher):
    def __init__(self) -> None:
        self.missing: set[bytes] = {COLD}
        self.asked = 0

    def load_keys(self, keys: tuple[ItemKey, ...]) -> bool:
        self.asked += 1
        return self.missing.isdisjoint(keys)

    def load_range(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> bool:
        return not any(after < key < until for key in self.missing)


class Harness:
    def __init__(self) -> None:
        self.node, self.cache = SingleNode(), FakeCache()
        self.gate = ColdReadGate(self.cache, lambda: self.node.kernel.state, self.node.metrics)

    def send(self, *messages: tuple[Any, ...], source: int = 1, now_ms: float = 0) -> list[int]:
        """Return the ids of the messages that pass."""
        event = self.gate.admit(Received(source, messages), now_ms)
        assert isinstance(event, Received)
        return [message[1] for message in event.messages]

    def release(self, now_ms: float = 0) -> list[int]:
        return [event.messages[0][1] for event in self.gate.release(now_ms)]


def get(id: int, key: bytes) -> tuple[Any, ...]:
    return REPLICA_GET, id, key, None


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_a_hot_read_overtakes_a_cold_one_which_keeps_its_age(harness: Harness) -> None:
    assert harness.send(get(1, COLD), get(2, HOT)) == [2]
    assert harness.release(3) == []
    harness.cache.missing.clear()
    assert harness.gate.release(7) == [Received(1, (get(1, COLD),), 7)]
    assert harness.node.metrics.cold_reads == 1


@pytest.mark.parametrize(("digests", "digests_left"), [(0, 0), (1, 1), (3, 2), (4, 2)])
def test_coalesced_gets_are_answered_up_to_the_first_cold_key(
    harness: Harness, digests: int, digests_left: int
) -> None:
    keys = (HOT, KEYS[2], COLD, KEYS[3])
    event = harness.gate.admit(Received(1, ((REPLICA_GETS, 1, digests, keys),)), 0)
    assert event == Received(1, [(REPLICA_GETS, 1, digests_left, keys[:2])])
    assert harness.send((REPLICA_GETS, 2, 0, (COLD, HOT, KEYS[2])), get(3, KEYS[3])) == [3]


def test_coalesced_strong_gets_are_answered_up_to_the_first_cold_register(harness: Harness) -> None:
    harness.cache.missing = {register_key(COLD)}
    keys = (HOT, KEYS[2], COLD, KEYS[3])
    event = harness.gate.admit(Received(1, ((REGISTER_GETS, 1, BALLOTS, keys, 7),)), 0)
    assert event == Received(1, [(REGISTER_GETS, 1, BALLOTS, keys[:2], 7)])
    cold, hot = ((REGISTER_GETS, id, BALLOTS, (key,), 7) for id, key in ((2, COLD), (3, HOT)))
    assert harness.send(cold, hot) == [3]


def test_client_requests_and_scans_wait_for_their_records(harness: Harness) -> None:
    harness.cache.missing.add(harness.node.kernel.state.place(CART, b"k", b"s")[1])
    single = tuple(Get(GET, 1, 100, 0, CART, b"k", b"s", 0))
    batch = tuple(BatchGet(BATCH_GET, 2, 100, 0, CART, ((b"j", b""), (b"k", b"s")), 0))
    other = tuple(Get(GET, 4, 100, 0, CART, b"other", b"", 0))
    assert harness.send(single, batch, (REPLICA_SCAN, 3, 0, b""), other) == [4]
    harness.cache.missing.clear()
    assert harness.release() == [1, 2, 3]


def handle_around_an_epoch(harness: Harness) -> list[int]:
    handled = harness.send(get(1, COLD), (EPOCH_MESSAGE, 2), get(3, HOT))
    harness.cache.missing.clear()
    return handled + harness.release()


def test_an_epoch_keeps_its_place_among_parked_requests(harness: Harness) -> None:
    assert handle_around_an_epoch(harness) == [1, 2, 3]


def test_mutation_that_lets_an_epoch_overtake_is_detected(harness: Harness) -> None:
    with apply_mutation(RARE["parked requests overtaken by any message"]):
        assert handle_around_an_epoch(harness) == [2, 3, 1]


@pytest.mark.parametrize("seed", range(10))
def test_only_independent_messages_are_reordered(harness: Harness, seed: int) -> None:
    random, handled = Random(seed), []
    sent: list[tuple[int, set[bytes] | None]] = []
    for id in range(150):
        source, keys = random.randint(1, 2), random.sample(KEYS, random.randint(1, 2))
        message = get(id, keys[0]) if len(keys) == 1 else (REPLICA_GETS, id, 0, tuple(keys))
        is_barrier = random.random() < 0.1
        sent.append((source, None if is_barrier else set(keys)))
        harness.cache.missing = set(random.sample(KEYS, 3))
        message = (CLUSTER_REQUEST, id) if is_barrier else message
        handled += harness.send(message, source=source, now_ms=id * WARM_MS / 2)
        handled += harness.release() if random.random() < 0.5 else []
    harness.cache.missing = set()
    handled += harness.release()
    assert sorted(handled) == list(range(150)) != handled
    for early, late in combinations(handled, 2):
        (source, keys), (other_source, other_keys) = sent[early], sent[late]
        if early > late and source == other_source:
            assert None not in (keys, other_keys)
            assert keys.isdisjoint(other_keys)


@pytest.mark.parametrize("raw", [(), ([],), (REPLICA_GET, 1, {}, None), (REPLICA_GETS, 1), (9999,)])
def test_malformed_messages_are_left_to_the_core(harness: Harness, raw: tuple[Any, ...]) -> None:
    event = Received(1, (raw,))
    assert harness.gate.admit(event, 0) == event


def test_a_late_request_reads_nothing(harness: Harness) -> None:
    harness.cache.missing.add(harness.node.kernel.state.place(CART, b"k", b"s")[1])
    timeout_ms = harness.node.kernel.state.timeout_ms(0)
    late = Received(1, (get(1, COLD), tuple(Get(GET, 2, 100, 0, CART, b"k", b"s", 0))), timeout_ms)
    assert harness.gate.admit(late, 0) == late
    assert harness.cache.asked == 0


def test_a_request_that_expires_while_parked_leaves_its_key_cold(harness: Harness) -> None:
    harness.cache.missing.add(harness.node.kernel.state.place(CART, b"k", b"s")[1])
    patient, hurried = (
        tuple(Get(GET, id, timeout_ms, 0, CART, b"k", b"s", 0))
        for id, timeout_ms in ((1, 500), (2, 100))
    )
    assert harness.send(patient, hurried) == []
    assert harness.release(99) == []
    assert harness.gate.release(100) == [Received(1, (hurried,), 100)]
    assert harness.release(500) == [1]
    assert harness.send(patient, now_ms=500) == []


def test_a_disconnect_drops_only_that_senders_messages(harness: Harness) -> None:
    harness.send(get(1, COLD), (CLUSTER_REQUEST, 2))
    harness.send(get(3, COLD), source=2)
    harness.gate.admit(ClientGone(1), 0)
    assert harness.send(get(4, HOT)) == [4]
    assert harness.release(PARKED_MS_MAX) == [3]


@pytest.mark.parametrize(("limit", "value"), [("PARKED_MAX", 2), ("PARKED_BYTES_MAX", 10_000)])
def test_the_oldest_message_is_released_at_a_bound(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(cold_reads, limit, value)
    harness.send(get(1, COLD), get(2, COLD), get(3, COLD))
    assert harness.gate.is_full()
    assert harness.release() == [1]
    assert not harness.gate.is_full()


def test_warm_keys_are_forgotten(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cold_reads, "WARM_KEYS_MAX", 2)
    harness.send(get(1, HOT), get(2, HOT))
    assert harness.cache.asked == 1
    harness.cache.missing = {HOT}
    for key in KEYS[1:]:
        harness.send(get(3, key))
    assert harness.send(get(4, HOT)) == []
