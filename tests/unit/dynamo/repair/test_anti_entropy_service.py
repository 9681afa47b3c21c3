"""Anti-entropy sessions: repair, traffic, scheduling and failures."""

from typing import Any

import pytest
from anti_entropy_replicas import TIMING, AntiEntropyReplicas
from records import record

from dynamo.merkle.tree import ROOT
from dynamo.messages.anti_entropy import (
    ANTI_ENTROPY_REQUEST,
    COMPARE_NODES,
    KEYS_AT_ONCE_MAX,
    LIST_ITEMS,
    READ_ITEMS,
    AntiEntropyRequest,
    CompareNodes,
    ListItems,
    ListItemsResponse,
    NodesDiffer,
    ReadItems,
)
from dynamo.messages.events import Broadcast
from dynamo.messages.kv import ReplicaPage, ReplicaPut, StatusResponse
from dynamo.model.keys import partition_bounds
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId
from dynamo.repair.anti_entropy import merkle_diff, responder
from dynamo.repair.anti_entropy.service import FOLLOW_UP_MS, PAUSE_MS, RESPONSE_TIMEOUT_MS, RETRY_MS
from dynamo.repair.anti_entropy.trees import MerkleStore

KEYS = [b"key-%d" % number for number in range(300)]


def linked(world: AntiEntropyReplicas) -> AntiEntropyReplicas:
    world.grow()
    world.link()
    return world


def assert_converges(world: AntiEntropyReplicas) -> None:
    world.pass_until_in_sync()
    first, *others = (world.held(name) for name in world.owners)
    assert all(first == other for other in others)
    for owner in world.owners.values():
        owner.trees.validate()


def test_equal_owners_exchange_only_roots() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    linked(world).pass_until_in_sync()
    assert set(world.sent) == {"CompareNodes", "NodesDiffer"}
    assert world.bytes < 32 * world.partitions, "two crossing requests, 14 bytes per tree"


@pytest.mark.parametrize("behind", ["n1", "n2"])
def test_repair_works_in_either_direction(behind: str) -> None:
    world = AntiEntropyReplicas()
    ahead = "n2" if behind == "n1" else "n1"
    world.put_everywhere(KEYS)
    for key in KEYS[:20]:
        world.put(ahead, key, 2)
    for key in (b"new-1", b"new-2"):
        world.put(ahead, key)
    assert_converges(linked(world))
    assert world.held(behind)[world.key(KEYS[0])] == record(2)
    assert sum(owner.metrics.keys_repaired for owner in world.owners.values()) == 22


def test_divergent_records_are_merged() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS[:2])
    world["n1"].trees.put(world.key(KEYS[0]), record(7, b"one", "n1/a"), None)
    world["n2"].trees.put(world.key(KEYS[0]), record(8, b"two", "n2/a"), None)
    world.put("n1", KEYS[2])
    world.put("n2", KEYS[3])
    assert_converges(linked(world))
    assert len(world.held("n1")) == 4
    joined = world.held("n1")[world.key(KEYS[0])]
    assert b"one" in joined
    assert b"two" in joined


def test_one_differing_key_is_cheap() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n1", KEYS[7], 2)
    assert_converges(linked(world))
    assert world["n1"].metrics.keys_compared + world["n2"].metrics.keys_compared < 5
    assert world.bytes < 3000


def test_stale_owner_receives_each_record_once() -> None:
    world = AntiEntropyReplicas(3)
    world.put_everywhere(KEYS, payload=bytes(1000))
    differing = 0
    for key in KEYS[:200]:
        for name in ("n1", "n2"):
            world.put(name, key, 2, bytes(1000))
        differing += len(record(2, bytes(1000)))
    assert_converges(linked(world))
    assert world.sent["ReplicaPut"] == 200
    assert sum(len(m.items) for _, _, m in world.seen_messages if isinstance(m, ReplicaPage)) == 200
    assert world.bytes < 2.5 * differing, "old and new version, once each"


def test_in_flight_write_is_not_repaired() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n1", KEYS[0], 2)
    linked(world)
    while not world.sent["NodesDiffer"]:
        world.pass_ms(5)
    world.put("n2", KEYS[0], 2)
    assert_converges(world)
    assert not world.sent["ListItems"]
    assert world["n1"].metrics.keys_repaired == 0


def test_a_write_that_arrives_while_leaves_are_compared_is_not_repaired() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n1", KEYS[0], 2)
    linked(world)
    while world.sent["NodesDiffer"] < 3:
        world.pass_ms(1)
    world.put("n2", KEYS[0], 2)
    assert_converges(world)
    assert not world.sent["ReadItems"]


def test_a_large_partition_is_not_listed_while_its_differences_shrink() -> None:
    world = AntiEntropyReplicas(partitions=1)
    data = record(1)
    for number in range(12_000):
        for owner in world.owners.values():
            owner.engine.put(world.key(b"%d" % number), data, None)
    for key in KEYS[:3]:
        world.put("n1", key)
    linked(world)
    for responses, key in enumerate(KEYS[:3], 3):
        while world.sent["NodesDiffer"] < responses:
            world.pass_ms(1)
        world.put("n2", key)
    world.pass_until_in_sync()
    assert not world.sent["ListItems"]


def test_pages_are_bounded_in_keys_and_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(merkle_diff, "PUSH_BYTES_MAX", 10_000)
    monkeypatch.setattr(responder, "READ_BYTES_MAX", 10_000)
    world = AntiEntropyReplicas(partitions=16)
    for number in range(400):
        world.put("n1", b"a%d" % number, 1, bytes(990))
        world.put("n2", b"b%d" % number, 1, bytes(990))
    assert_converges(linked(world))
    assert len(world.held("n1")) == 800
    pushes = 0
    for source, _, message in world.seen_messages:
        if source == "n1":
            pushes = pushes + 1 if isinstance(message, ReplicaPut) else 0
            assert pushes < 11, "records pushed before the other side is heard"
        if isinstance(message, ReplicaPage):
            assert sum(len(data) for _, data in message.items) < 11_100
        if isinstance(message, ReadItems):
            assert len(message.keys) <= KEYS_AT_ONCE_MAX


def test_unaligned_pages_cover_the_partition() -> None:
    world = AntiEntropyReplicas()
    for number in range(1500):
        key = ItemKey(b"\x00\x05\x00\x00\x00\x01key-%04d\x00\x01" % number)
        if number % 3:
            world["n1"].trees.put(key, record(1), None)
        if number % 7 == 0 or number > 1000:
            world["n2"].trees.put(key, record(2), None)
    assert_converges(linked(world))
    assert len(world.held("n1")) > 1000


def test_a_pair_is_compared_once_per_interval_and_soon_after_a_repair() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    linked(world).pass_ms(FOLLOW_UP_MS + 100)
    assert sum(owner.metrics.exchanges for owner in world.owners.values()) == 1
    world.pass_ms(3 * TIMING.exchange_interval_ms)
    begun = sum(owner.metrics.exchanges for owner in world.owners.values())
    assert 3 <= begun <= 5
    world.put("n1", KEYS[0], 2)
    world.pass_ms(TIMING.exchange_interval_ms + FOLLOW_UP_MS + 500)
    assert sum(owner.metrics.exchanges for owner in world.owners.values()) >= begun + 2


def test_persistent_differences_back_off() -> None:
    """A co-owner with a full store takes nothing."""
    world = AntiEntropyReplicas()
    world.put("n1", KEYS[0])
    world["n2"].engine.refusal = lambda: "memory full"  # type: ignore[method-assign]
    linked(world).pass_ms(10 * TIMING.exchange_interval_ms)
    begun = world["n1"].metrics.exchanges
    assert 8 < begun < 15
    del world["n2"].engine.refusal
    assert_converges(world)


def test_sessions_wait_for_built_trees() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world["n2"].exchange.pace(PAUSE_MS / (4 * FOLLOW_UP_MS))
    world.link()
    world.pass_ms(3 * FOLLOW_UP_MS)
    assert world["n1"].trees.unbuilt_count() == 0
    assert world["n2"].exchange.status(world.now_ms)["trees_growing"] > 0
    assert not world["n2"].metrics.exchanges
    assert not world.sent["ListItems"], "a tree that is not grown differs from none"
    world["n2"].exchange.pace(1)
    assert_converges(world)


def test_responder_reports_unbuilt_trees() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.link()
    while world["n1"].trees.unbuilt_count():
        world["n1"].trees.grow()
    (answer,) = world.ask("n2", CompareNodes(COMPARE_NODES, 1, ((PartitionId(3), 2, ROOT, 0),)))
    assert answer.message.nodes == ((3, 2, ROOT, b""),)
    assert_converges(world)


def test_rebuilding_partition_is_skipped() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    partition, _ = world.tree_of(KEYS[0])
    world["n2"].ready.discard(partition)
    world.put("n1", KEYS[0], 2)
    linked(world).pass_ms(5000)
    assert world.held("n2")[world.key(KEYS[0])] == record(1)
    assert not world.in_sync("n1")
    assert not world.sent["ListItems"]
    world["n2"].ready.add(partition)
    assert_converges(world)


def test_responder_serves_one_peer_at_a_time() -> None:
    world = AntiEntropyReplicas(3)
    linked(world)
    root = ((PartitionId(0), 3, ROOT, 0),)
    (first,) = world.ask("n3", CompareNodes(COMPARE_NODES, 1, root), world["n1"].name)
    (second,) = world.ask("n3", CompareNodes(COMPARE_NODES, 2, root), world["n2"].name)
    assert (first.message.busy, second.message.busy) == (False, True)
    assert world.ask("n3", CompareNodes(COMPARE_NODES, 0, ()), world["n2"].name) == []
    (still,) = world.ask("n3", CompareNodes(COMPARE_NODES, 3, root), world["n2"].name)
    assert still.message.busy, "only the one who compares can end it"
    world.ask("n3", CompareNodes(COMPARE_NODES, 0, ()), world["n1"].name)
    (free,) = world.ask("n3", CompareNodes(COMPARE_NODES, 4, root), world["n2"].name)
    assert not free.message.busy
    world.now_ms += responder.SERVING_MS
    (after,) = world.ask("n3", CompareNodes(COMPARE_NODES, 5, root), world["n1"].name)
    assert not after.message.busy, "an idle session expires"


def test_a_lost_link_ends_a_comparison_on_both_sides() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    for key in KEYS:
        world.put("n1", key, 2)
    linked(world)
    while not world.sent["ReadItems"]:
        world.pass_ms(5)
    world.cut("n1", "n2")
    sent = world.sent.total()
    world.pass_ms(3000)
    assert world.sent.total() == sent
    world.link()
    assert_converges(world)


def test_session_times_out() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n1", KEYS[0], 2)
    linked(world)
    world.silent.add(world["n2"].name)
    world.pass_ms(FOLLOW_UP_MS + RESPONSE_TIMEOUT_MS + RETRY_MS + 100)
    assert world["n1"].metrics.exchanges == 0
    assert world.sent["CompareNodes"] >= 2, "and tried again"
    world.silent.clear()
    assert_converges(world)


def test_unexpected_responses_are_dropped() -> None:
    world = AntiEntropyReplicas()
    linked(world)
    peer, stranger = world["n2"].name, NodeId("n9")
    assert world.ask("n1", NodesDiffer(47, 1, False, ()), peer) == []
    assert world.ask("n1", ListItemsResponse(48, 1, (), ItemKey(b""), {}), stranger) == []
    assert not world["n1"].exchange.waits_for(peer, 1)


def test_bad_digest_disconnects() -> None:
    world = AntiEntropyReplicas()
    world.put("n2", KEYS[0])
    world["n2"].engine.put(world.key(KEYS[0]), b"x" * 40, None)
    linked(world).pass_ms(FOLLOW_UP_MS + 500)
    assert world.disconnected == ["record digest mismatch"]
    assert world.held("n1") == {}


def test_keys_outside_the_tree_are_ignored() -> None:
    world = AntiEntropyReplicas()
    world.put("n1", KEYS[0])
    world.put("n2", KEYS[0], 2)
    linked(world)
    foreign = ItemKey(b"\xff\xf0\x00\x00\x00\x01stray\x00\x01")
    unknown = ItemKey(world.key(KEYS[0])[:2] + b"\x00\x00\x00\x09stray\x00\x01")

    class TreesWithForeignKeys:
        """A wrapper, because the compiled class cannot be patched."""

        def __init__(self, trees: MerkleStore) -> None:
            self._trees = trees

        def __getattr__(self, name: str) -> Any:
            return getattr(self._trees, name)

        def list_items(self, *arguments: Any) -> Any:
            items, end = self._trees.list_items(*arguments)
            return [*items, (unknown, 5), (foreign, 5)], end

    world["n2"].exchange._responder._trees = TreesWithForeignKeys(world["n2"].trees)  # type: ignore[assignment]
    assert_converges(world)
    read = [m for _, _, m in world.seen_messages if isinstance(m, ReadItems) and m.keys]
    assert read
    assert all(foreign not in m.keys and unknown not in m.keys for m in read)


def test_throttling_slows_repair() -> None:
    def took_ms(share: float) -> float:
        world = AntiEntropyReplicas()
        for key in KEYS:
            world.put("n1", key)
        for owner in world.owners.values():
            owner.exchange.pace(share)
        began = linked(world).now_ms
        assert_converges(world)
        return world.now_ms - began

    assert took_ms(0.05) > took_ms(1.0) + 1000
    with pytest.raises(AssertionError):
        AntiEntropyReplicas()["n1"].exchange.pace(0)


def test_repair_request_starts_sessions_and_reports_progress() -> None:
    world = AntiEntropyReplicas(3)
    world.put_everywhere(KEYS)
    linked(world).pass_until_in_sync()
    world.pass_ms(200)
    (answer,) = world.ask("n1", AntiEntropyRequest(ANTI_ENTROPY_REQUEST, 5))
    assert isinstance(answer.message, StatusResponse)
    assert answer.to == 7
    assert answer.message.status["in_sync"] == {
        "n2": {"trees": 16, "in_sync": 0},
        "n3": {"trees": 16, "in_sync": 0},
    }
    world.pass_ms(100)
    assert world.in_sync("n1")


def test_match_is_dated_by_the_request() -> None:
    """Otherwise a quorum transition could finish without a write that arrived in between."""
    world = linked(AntiEntropyReplicas())
    initiator, peer = world["n1"], world["n2"]
    while not (requests := initiator.exchange.advance(initiator.up, world.now_ms)):
        world.now_ms += 100
    world.now_ms += 50
    since_ms = world.now_ms
    world.put("n1", KEYS[0])
    world.now_ms += 50
    now = Instant(world.now_ms, 0)
    (answer,) = peer.handlers[CompareNodes](initiator.name, requests[0].message, now)
    initiator.exchange.answer(peer.name, answer.message, now)
    assert world.in_sync("n1"), "as it was when it asked"
    assert not initiator.exchange.in_sync_since(since_ms)


def test_sync_age_grows_during_a_partition() -> None:
    world = AntiEntropyReplicas()
    linked(world).pass_until_in_sync()
    assert world["n1"].exchange.status(world.now_ms)["in_sync_age_ms"] < 3 * FOLLOW_UP_MS
    world.cut("n1", "n2")
    world.pass_ms(20_000)
    assert world["n1"].exchange.status(world.now_ms)["in_sync_age_ms"] >= 20_000


def test_single_node_is_in_sync() -> None:
    world = AntiEntropyReplicas(1)
    world.put("n1", KEYS[0])
    linked(world).pass_ms(1000)
    assert not world.sent
    assert world.in_sync("n1")
    assert world["n1"].exchange.deadline() is None
    assert world["n1"].exchange.status(world.now_ms)["in_sync_age_ms"] == 0


def test_listing_stays_within_the_partition() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    linked(world)
    partition, n = world.tree_of(KEYS[0])
    everything = b"".join(leaf.to_bytes(2, "big") for leaf in range(1024))
    request = ListItems(LIST_ITEMS, 1, partition, n, everything, ItemKey(b""), ItemKey(b"\xff" * 9))
    (answer,) = world.ask("n1", request, world["n2"].name)
    first, until = partition_bounds(partition)
    assert answer.message.items
    assert answer.message.upto == until
    assert all(first < key < until for key, _ in answer.message.items)
    missing = ReadItems(READ_ITEMS, 2, (world.key(b"nothing"), world.key(KEYS[0])))
    (page,) = world.ask("n1", missing, world["n2"].name)
    assert [key for key, _ in page.message.items] == [world.key(KEYS[0])]
    assert page.message.last


def test_full_store_starts_no_session() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n2", KEYS[0], 2)
    world["n1"].engine.refusal = lambda: "memory full"  # type: ignore[method-assign]
    linked(world).pass_ms(3000)
    assert world["n1"].metrics.exchanges == 0
    del world["n1"].engine.refusal
    assert_converges(world)


def test_pushes_go_to_one_peer() -> None:
    world = AntiEntropyReplicas()
    world.put("n1", KEYS[0])
    linked(world)
    seen: list[Any] = []
    perform = world._perform

    def watched(name: Any, effects: list[Any]) -> None:
        seen.extend(e for e in effects if isinstance(e, Broadcast))
        perform(name, effects)

    world._perform = watched  # type: ignore[method-assign]
    assert_converges(world)
    assert [len(effect.to) for effect in seen] == [1]
