"""Anti-entropy within a region: repair, traffic, scheduling and failures."""

import pytest
from clusters.anti_entropy_replicas import TIMING, AntiEntropyReplicas
from samples.records import record

from dynamo.config import TableConfig
from dynamo.merkle.tree import ROOT
from dynamo.messages.anti_entropy import (
    ANTI_ENTROPY_REQUEST,
    KEYS_AT_ONCE_MAX,
    AntiEntropyRequest,
)
from dynamo.messages.kv import StatusResponse
from dynamo.messages.passes import (
    COMPARE_PASS,
    FETCH_ITEMS,
    HASHES,
    PASS_DIFFERS,
    PULL_ITEMS,
    PULLED_ITEMS,
    UNAVAILABLE,
    ComparePass,
    FetchItems,
    PassDiffers,
    PulledItems,
    PullItems,
)
from dynamo.model.keys import partition_bounds
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import BARRIER, DISK_FULL
from dynamo.records.codec import decode_record
from dynamo.repair.passes import responder
from dynamo.repair.passes.local import LocalPuller
from dynamo.repair.passes.puller import ALL_LEAVES, SLICE_ROWS
from dynamo.repair.passes.service import FOLLOW_UP_MS, PAUSE_MS, RETRY_MS

KEYS = [b"key-%d" % number for number in range(300)]


def linked(world: AntiEntropyReplicas) -> AntiEntropyReplicas:
    world.grow()
    world.link()
    return world


def assert_converges(world: AntiEntropyReplicas) -> None:
    world.pass_until_in_sync()
    first, *others = (
        {key: decode_record(data) for key, data in world.held(name).items()}
        for name in world.owners
    )
    assert all(first == other for other in others)
    for owner in world.owners.values():
        owner.trees.validate()


def test_equal_owners_exchange_only_roots() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    linked(world).pass_until_in_sync()
    assert set(world.sent) == {"ComparePass", "PassDiffers"}
    assert world.bytes < 100, "two crossing requests of one hash"
    world.sent.clear()
    world.pass_ms(5.5 * TIMING.exchange_interval_ms)
    assert world.sent == {"ComparePass": 5, "PassDiffers": 5}, "one pass serves both"
    assert all(owner.engine.get_meta(BARRIER) is None for owner in world.owners.values())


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


@pytest.mark.compiled
@pytest.mark.slow
def test_stale_owner_fetches_a_backlog_from_one_peer() -> None:
    world, keys = AntiEntropyReplicas(3), [b"%d" % number for number in range(1000)]
    world.put_everywhere(keys, payload=bytes(1000))
    for key in keys:
        for name in ("n1", "n2"):
            world.put(name, key, 2, bytes(1000))
    assert_converges(linked(world))
    assert world.sent["PassDeclined"]
    assert world.bytes < 1.5 * len(keys) * len(record(2, bytes(1000)))


def test_in_flight_write_is_not_repaired() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n1", KEYS[0], 2)
    linked(world)
    while not world.sent["PassDiffers"]:
        world.pass_ms(5)
    world.put("n2", KEYS[0], 2)
    assert_converges(world)
    assert not world.sent["PullItems"]
    assert world["n1"].metrics.keys_repaired == 0


def test_a_write_that_arrives_while_leaves_are_compared_is_not_repaired() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n1", KEYS[0], 2)
    linked(world)
    while world.sent["PassDiffers"] < 8:
        world.pass_ms(1)
    world.put("n2", KEYS[0], 2)
    assert_converges(world)
    assert not world.sent["PullItems"]


@pytest.mark.compiled
@pytest.mark.slow
def test_a_large_partition_is_not_listed_while_its_differences_shrink() -> None:
    world = AntiEntropyReplicas(partitions=1)
    data = record(1)
    for number in range(12_000):
        for owner in world.owners.values():
            owner.engine.put(world.key(b"%d" % number), data, None)
    for key in KEYS[:3]:
        world.put("n1", key)
    linked(world)
    for responses, key in enumerate(KEYS[:3], 4):
        while world.sent["PassDiffers"] < 2 * responses:
            world.pass_ms(1)
        world.put("n2", key)
    world.pass_until_in_sync()
    assert not world.sent["PullItems"]


def test_pages_are_bounded_in_keys_and_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(responder, "LOCAL_PAGE_BYTES_MAX", 10_000)
    world = AntiEntropyReplicas(partitions=16)
    for number in range(400):
        world.put("n1", b"a%d" % number, 1, bytes(990))
        world.put("n2", b"b%d" % number, 1, bytes(990))
    assert_converges(linked(world))
    assert len(world.held("n1")) == 800
    for _, _, message in world.seen_messages:
        if isinstance(message, PulledItems):
            assert sum(len(data) for _, data in message.items) < 11_100
        if isinstance(message, FetchItems):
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
    assert sum(owner.metrics.exchanges for owner in world.owners.values()) == 2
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


def test_passes_wait_for_built_trees() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world["n2"].build_pause_ms = 4 * FOLLOW_UP_MS
    world.link()
    world.pass_ms(3 * FOLLOW_UP_MS)
    assert world["n1"].trees.unbuilt_count() == 0
    assert world["n2"].exchange.status(world.now_ms)["trees_growing"] > 0
    assert not world["n2"].metrics.exchanges
    assert not world.sent["PullItems"], "a tree that is not grown differs from none"
    world["n2"].build_pause_ms = 0
    assert_converges(world)


def test_responder_reports_unbuilt_trees() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.link()
    while world["n1"].trees.unbuilt_count():
        world["n1"].trees.grow()
    request = ComparePass(COMPARE_PASS, 1, 1, False, HASHES, ((PartitionId(3), 2, ROOT, 0),))
    (answer,) = world.ask("n2", request, world["n1"].name)
    assert (answer.message.nodes, answer.message.losses) == ((), {3: UNAVAILABLE})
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
    assert not world.sent["PullItems"]
    world["n2"].ready.add(partition)
    assert_converges(world)


def test_a_lost_link_ends_a_comparison_on_both_sides() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    for key in KEYS:
        world.put("n1", key, 2)
    linked(world)
    while not world.sent["PullItems"]:
        world.pass_ms(5)
    world.cut("n1", "n2")
    sent = world.sent.total()
    world.pass_ms(3000)
    assert world.sent.total() == sent
    world.link()
    assert_converges(world)


def test_pass_times_out() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n1", KEYS[0], 2)
    linked(world)
    world.silent.add(world["n2"].name)
    world.pass_ms(FOLLOW_UP_MS + LocalPuller.response_timeout_ms + RETRY_MS + 100)
    assert world["n1"].metrics.exchanges == 0
    assert world.sent["ComparePass"] >= 2, "and tried again"
    world.silent.clear()
    assert_converges(world)


def test_unexpected_responses_are_dropped() -> None:
    world = AntiEntropyReplicas()
    linked(world)
    peer, stranger = world["n2"].name, NodeId("n9")
    assert world.ask("n1", PassDiffers(PASS_DIFFERS, 1, {}, (), (), ()), peer) == []
    assert world.ask("n1", PulledItems(PULLED_ITEMS, 1, {}, (), (), ItemKey(b"")), stranger) == []
    assert not world["n1"].passes.waits_for(peer, 1)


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

    receive = world["n1"].handlers[PulledItems]
    strays = (unknown, record(1)), (foreign, record(1))
    world["n1"].handlers[PulledItems] = lambda peer, page, now: receive(
        peer, page._replace(items=page.items + strays), now
    )
    assert_converges(world)
    assert world.held("n1") == {world.key(KEYS[0]): record(2)}


def test_repair_request_starts_passes_and_reports_progress() -> None:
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
    while not (requests := initiator.passes.advance(initiator.up, world.now_ms)):
        world.now_ms += 100
    world.now_ms += 50
    since_ms = world.now_ms
    world.put("n1", KEYS[0])
    world.now_ms += 50
    now = Instant(world.now_ms, 0)
    (answer,) = peer.handlers[ComparePass](initiator.name, requests[0].message, now)
    initiator.passes.on_response(peer.name, answer.message, now)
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
    assert world["n1"].passes.deadline() is None
    assert world["n1"].exchange.status(world.now_ms)["in_sync_age_ms"] == 0


def test_listing_stays_within_the_partition() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    linked(world)
    partition, n = world.tree_of(KEYS[0])
    span = ItemKey(b""), ItemKey(b"\xff" * 9)
    request = PullItems(PULL_ITEMS, 1, 1, False, partition, n, ALL_LEAVES, *span, b"", False)
    (answer,) = world.ask("n1", request, world["n2"].name)
    first, until = partition_bounds(partition)
    assert answer.message.items
    assert answer.message.upto == until
    assert all(first < key < until for key, _ in answer.message.items)
    keys = world.key(KEYS[0]), ItemKey(world.key(KEYS[0]) + b"absent")
    fetch = FetchItems(FETCH_ITEMS, 2, 1, False, partition, n, keys)
    (page,) = world.ask("n1", fetch, world["n2"].name)
    assert [key for key, _ in page.message.items] == [keys[0]]
    assert page.message.upto == keys[1]


def test_full_store_starts_no_pass() -> None:
    world = AntiEntropyReplicas()
    world.put_everywhere(KEYS)
    world.put("n2", KEYS[0], 2)
    world["n1"].engine.refusal = lambda: "memory full"  # type: ignore[method-assign]
    linked(world).pass_ms(3000)
    assert world["n1"].metrics.exchanges == 0
    del world["n1"].engine.refusal
    assert_converges(world)


def test_a_page_is_merged_in_small_steps() -> None:
    world = AntiEntropyReplicas(partitions=1)
    for key in KEYS:
        world.put("n1", key)
    linked(world)["n2"].slices_per_tick = 1
    while not world.held("n2"):
        world.pass_ms(PAUSE_MS)
    assert len(world.held("n2")) == SLICE_ROWS


def test_a_peer_that_only_lacks_items_does_not_count_as_equal() -> None:
    """Equality is the evidence that the local disk has lost nothing (`missing_values`)."""
    world, equal = AntiEntropyReplicas(), []
    world.put("n1", KEYS[0])
    world["n2"].engine.refusal = lambda: "memory full"
    world["n1"].passes.state.in_sync.differences.on_equal = equal.append
    linked(world).pass_ms(2 * FOLLOW_UP_MS)
    assert set(world["n1"].trees.names()) - set(equal) == {world.tree_of(KEYS[0])}


def test_repair_is_not_reported_as_done_while_a_peer_has_a_collected_value() -> None:
    world = AntiEntropyReplicas()
    world.put("n2", KEYS[0])
    seen, engine = decode_record(record(1)).history.vector, world["n1"].engine
    world["n1"].passes.state.stable_vectors.take(world.tree_of(KEYS[0]), seen)
    for token in filter(None, engine.synced(engine.take_group())):
        token.then(world.now_ms)
    linked(world).pass_ms(2 * FOLLOW_UP_MS)
    assert (world.held("n1"), world.in_sync("n1")) == ({}, False)
    world["n2"].trees.delete(world.key(KEYS[0]), None)
    assert_converges(world)


def test_a_node_that_stalls_during_a_backlog_still_serves_its_peers() -> None:
    world = AntiEntropyReplicas()
    for key in KEYS:
        world.put("n1", key)
    linked(world)
    while len(world.held("n2")) < len(KEYS) / 2:
        world.pass_ms(PAUSE_MS)
    world.put("n2", b"only on n2")
    world["n2"].engine.refusal = lambda: "memory full"
    world.pass_ms(TIMING.exchange_interval_ms)
    assert world.key(b"only on n2") in world.held("n1")


def has_merged(world: AntiEntropyReplicas, key: bytes) -> bool:
    """Return whether n1's copies report would confirm the key's partition against n2."""
    return world["n1"].passes.state.in_sync.merged_ms(world["n2"].name, world.tree_of(key)) > 0


def test_a_tree_that_the_peer_rebuilds_during_a_pass_is_not_confirmed() -> None:
    world = AntiEntropyReplicas(partitions=1)
    world.put_everywhere(KEYS)
    world.put("n2", KEYS[0], 2)
    world["n2"].build_pause_ms = FOLLOW_UP_MS
    linked(world).pass_ms(FOLLOW_UP_MS + 1.5 * TIMING.repair_delay_ms)
    tables = tuple(TableConfig(f"t{id}", TableId(id), 2, 1, 1) for id in (1, 2))
    for owner in world.owners.values():
        owner.trees.set_tables(tables)
        owner.passes.tables_changed()
    world["n2"].trees.forest.clear(PartitionId(0))  # its scan takes longer than n1's
    world.pass_ms(RETRY_MS)
    assert world.held("n1")[world.key(KEYS[0])] == record(1)
    assert not has_merged(world, KEYS[0])
    assert_converges(world)


def test_an_empty_tree_takes_nothing_from_a_rebuilding_peer() -> None:
    """The peer's disk may have been reverted to before a delete."""
    world = AntiEntropyReplicas(partitions=1)
    world.put("n2", KEYS[0])
    world["n2"].ready.clear()
    linked(world).pass_ms(2 * FOLLOW_UP_MS)
    assert world.held("n1") == {}
    assert not has_merged(world, KEYS[0])


def test_a_tree_that_is_paused_during_its_last_page_does_not_match() -> None:
    world = AntiEntropyReplicas(partitions=1)
    for key in KEYS[: 2 * SLICE_ROWS]:
        world.put("n2", key)
    owner = linked(world)["n1"]
    owner.slices_per_tick = 1
    while not world.held("n1"):
        world.pass_ms(PAUSE_MS)
    owner.engine.refusal, owner.engine.has_repair_reserve = lambda: DISK_FULL, lambda: True
    owner.trees.gc_repairs_through = 0
    owner.trees._gaining, owner.engine.copy_room_bytes = set(owner.trees.names()), lambda: 0
    world.pass_ms(RETRY_MS)
    assert len(world.held("n1")) == SLICE_ROWS
    assert not world.in_sync("n1")
