"""P6 after ring changes: tombstone GC waits until no non-owner has data of the partition."""

from typing import Any

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, N4, MembershipCluster

from dynamo.messages.anti_entropy import GC_SAFETY_REQUEST
from dynamo.messages.events import Received
from dynamo.messages.kv import HINT_PUT, PUT_RESPONSE, HintPut
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, Stamp
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import EMPTY_RECORD, Value
from dynamo.repair.handoff.delivery import HintDelivery
from dynamo.repair.handoff.former_owner import FormerOwnerHandoff
from dynamo.repair.passes.records import RecordPasses

LONG_MS = 8000.0
"""Much longer than unblocked tombstone GC takes."""
SAMPLE_KEYS = KEYS[:12]


class ResizedCluster:
    """A cluster that n4 has joined. Unless `after_join`, its keys were deleted beforehand."""

    def __init__(self, after_join: bool = True) -> None:
        self.cluster = MembershipCluster(exchange_interval_ms=200, tombstone_age_ms=300)
        self.before: dict[bytes, bytes] = {}
        self.write()
        if not after_join:
            self.delete()
        self.cluster.add(N4)
        assert self.cluster.join(N2, N4) is not None
        self.cluster.pass_ms(4000)
        assert set(self.cluster.epochs().values()) == {3}

    def write(self, value: bytes = b"old") -> None:
        for key, by in zip(SAMPLE_KEYS, (N1, N2, N3) * len(SAMPLE_KEYS), strict=False):
            self.cluster.put_ok(by, key, value)
            held = self.cluster.stores[N1].get(self.item(key))
            if held is not None:
                self.before[key] = held

    def delete(self, by: NodeId = N2) -> None:
        for key in SAMPLE_KEYS:
            self.put(by, key, None, self.context(by, key))

    def put(self, by: NodeId, key: bytes, value: bytes | None, context: bytes) -> None:
        message = self.cluster.put_message(key, value, context)  # type: ignore[arg-type]
        answer = self.cluster.ask(by, message)
        assert answer.kind == PUT_RESPONSE

    def context(self, by: NodeId, key: bytes) -> bytes:
        context: bytes = self.cluster.get(by, key).context
        return context

    def item(self, key: bytes) -> ItemKey:
        return self.cluster.place(key)[1]

    def partition(self, key: bytes) -> PartitionId:
        return self.cluster.place(key)[0]

    def owners(self, key: bytes) -> tuple[NodeId, ...]:
        ring = self.cluster.cores[N2].topology.ring
        return ring.preference_list(self.cluster.place(key)[0], 3)

    def non_owner(self, key: bytes) -> NodeId:
        (other,) = set(self.cluster.cores[N2].topology.members) - set(self.owners(key))
        return other

    def remaining_copies(self) -> dict[bytes, list[NodeId]]:
        """Return the nodes that still store each key."""
        held = {
            key: [node for node, store in self.cluster.stores.items() if store.get(self.item(key))]
            for key in SAMPLE_KEYS
        }
        return {key: nodes for key, nodes in held.items() if nodes}

    def read(self, by: NodeId = N2) -> dict[bytes, Any]:
        return {key: found for key in SAMPLE_KEYS if (found := self.cluster.read(by, key))}


@pytest.mark.slow
@pytest.mark.parametrize("after_join", [False, True])
def test_tombstones_are_collected_after_a_ring_change(after_join: bool) -> None:
    world = ResizedCluster(after_join)
    if after_join:
        world.delete()
    world.cluster.pass_ms(LONG_MS)
    assert world.remaining_copies() == {}
    assert world.read() == {}


@pytest.mark.slow
def test_unreachable_former_owner_blocks_gc_and_revives_nothing() -> None:
    world = ResizedCluster()
    key = next(key for key in SAMPLE_KEYS if world.non_owner(key) != N2)
    down = world.non_owner(key)
    world.cluster.stores[down].put(world.item(key), world.before[key], None)
    world.cluster.stop(down)
    present = next(node for node in world.owners(key) if node != down)
    world.put(present, key, None, world.context(present, key))
    world.cluster.pass_ms(LONG_MS)
    assert set(world.remaining_copies()[key]) == {*world.owners(key), down}
    world.cluster.start(down)
    world.cluster.settle()
    world.cluster.pass_ms(LONG_MS)
    assert key not in world.remaining_copies()
    assert world.cluster.read(present, key) == ()


def _build_record(world: ResizedCluster, node: NodeId, key: bytes) -> bytes:
    """Build a record with a new dot of `node`, as if it had written it while an owner."""
    identity = world.cluster.cores[node].kernel.state.identity
    dot = identity.next_dot(world.cluster.place(key)[0])
    history = EMPTY_RECORD.history.with_dot(dot.actor, dot.counter, 0)
    operation = world.cluster.put_message(key, b"").operation
    value = Value(dot.actor, dot.counter, Stamp(1), operation, b"only here")
    return encode_record(EMPTY_RECORD._replace(history=history, values=(value,)))


def _do_nothing(*_: Any) -> list[Any]:
    return []


@pytest.mark.slow
def test_record_on_a_former_owner_blocks_gc_of_its_partition(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, key = ResizedCluster(), SAMPLE_KEYS[0]
    former_owner = world.non_owner(key)
    with monkeypatch.context() as patched:
        patched.setattr(FormerOwnerHandoff, "advance", _do_nothing)
        world.cluster.stores[former_owner].put(
            world.item(key), _build_record(world, former_owner, key), None
        )
        world.delete(by=N1 if former_owner != N1 else N2)
        world.cluster.pass_ms(LONG_MS)
        blocked = {each for each in SAMPLE_KEYS if world.partition(each) == world.partition(key)}
        assert set(world.remaining_copies()) == blocked
    world.cluster.pass_ms(LONG_MS)
    by = world.owners(key)[0]
    assert world.cluster.read(by, key) == (b"only here",), "the write was dropped as stale"
    assert set(world.remaining_copies()) == {key}


@pytest.mark.slow
def test_undelivered_hint_blocks_gc(monkeypatch: pytest.MonkeyPatch) -> None:
    world, key = ResizedCluster(), SAMPLE_KEYS[0]
    owner, holder = world.owners(key)[1], world.non_owner(key)
    with monkeypatch.context() as patched:
        patched.setattr(HintDelivery, "advance", _do_nothing)
        record = _build_record(world, holder, key)
        hint = HintPut(HINT_PUT, 1 << 40, world.item(key), record, b"", owner)
        world.cluster.feed(holder, Received(owner, (tuple(hint),)))
        world.delete(by=N1 if holder != N1 else N2)
        world.cluster.pass_ms(LONG_MS)
        assert key in world.remaining_copies()
    world.cluster.pass_ms(LONG_MS)
    assert world.cluster.read(world.owners(key)[0], key) == (b"only here",)


@pytest.mark.slow
def test_hint_held_by_an_owner_blocks_gc(monkeypatch: pytest.MonkeyPatch) -> None:
    """The fallback node became an owner when the hint's writer left."""
    world, key = ResizedCluster(), SAMPLE_KEYS[0]
    assert N4 in world.owners(key)
    world.put(N4, key, b"by n4", world.context(N4, key))
    record = _build_record(world, N4, key)
    assert world.cluster.admin(N2, "leave", N4) is not None
    world.cluster.pass_ms(4000)
    assert world.cluster.epochs()[N2] == 5
    with monkeypatch.context() as patched:
        patched.setattr(HintDelivery, "advance", _do_nothing)
        hint = HintPut(HINT_PUT, 1 << 40, world.item(key), record, b"", N3)
        world.cluster.feed(N1, Received(N2, (tuple(hint),)))
        world.delete()
        world.cluster.pass_ms(LONG_MS)
        assert {N1, N2, N3} <= set(world.remaining_copies()[key])
    world.cluster.pass_ms(LONG_MS)
    assert world.cluster.read(N2, key) == (b"only here",), "the write was dropped as stale"


@pytest.mark.slow
def test_record_handed_to_one_owner_is_not_stale_for_the_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An empty non-owner proves that some owner has its data, not that all do."""
    world, key = ResizedCluster(), SAMPLE_KEYS[0]
    non_owner, owner = world.non_owner(key), world.owners(key)[1]
    with monkeypatch.context() as patched:
        patched.setattr(RecordPasses, "_find_delay_ms", lambda *_: 1000)
        record = _build_record(world, non_owner, key)
        world.delete(by=N1 if non_owner != N1 else N2)
        assert world.cluster.cores[owner].kernel._replica.absorb(world.item(key), record)
        neighbour = next(k for k in KEYS if k != key and world.partition(k) == world.partition(key))
        world.cluster.put_ok(world.owners(key)[0], neighbour, b"a tombstone that waits")
        world.put(owner, neighbour, None, world.context(owner, neighbour))
        world.cluster.pass_ms(LONG_MS)
    world.cluster.pass_ms(LONG_MS)
    for each in world.owners(key):
        held = world.cluster.stores[each].get(world.item(key))
        assert held is not None, each
        assert decode_record(held).values[0].payload == b"only here"


@pytest.mark.slow
def test_dots_of_a_removed_member_do_not_block_gc() -> None:
    world = ResizedCluster()
    for key in SAMPLE_KEYS:
        if N4 in world.owners(key):
            world.put(N4, key, b"by n4", world.context(N4, key))
    assert world.cluster.admin(N2, "leave", N4) is not None
    world.cluster.pass_ms(4000)
    assert world.cluster.epochs()[N2] == 5
    world.delete()
    world.cluster.pass_ms(LONG_MS)
    del world.cluster.stores[N4]
    assert world.remaining_copies() == {}


@pytest.mark.slow
def test_rejoined_node_writes_as_a_new_actor() -> None:
    """All dots of its previous incarnation count as stable, so reusing it would lose writes."""
    world = ResizedCluster()
    cluster = world.cluster
    actor = cluster.cores[N4].kernel.state.identity.actor
    assert cluster.admin(N2, "leave", N4) is not None
    cluster.pass_ms(4000)
    world.delete()
    cluster.pass_ms(LONG_MS)
    assert cluster.join(N2, N4) is not None
    cluster.pass_ms(4000)
    assert set(cluster.epochs().values()) == {7}
    assert cluster.cores[N4].kernel.state.identity.actor != actor
    mine = [key for key in SAMPLE_KEYS if N4 in world.owners(key)]
    for key in mine:
        cluster.put_ok(N4, key, b"new")
    cluster.pass_ms(LONG_MS)
    for key in mine:
        assert cluster.read(N2 if N2 in world.owners(key) else N3, key) == (b"new",)


@pytest.mark.slow
def test_gc_safety_check_requires_the_same_epoch() -> None:
    world = ResizedCluster()
    key = SAMPLE_KEYS[0]
    partition, _ = world.cluster.place(key)
    non_owner, owner = world.non_owner(key), world.owners(key)[0]
    for epoch, answered in ((2, 0), (3, 1)):
        request = (GC_SAFETY_REQUEST, 77 + epoch, epoch, ((partition, 3, ("n9/x",)),))
        response = _call_peer(world, non_owner, owner, request)
        assert len(response.places) == answered
    request = (GC_SAFETY_REQUEST, 99, 3, ((partition, 3, ("n1/a",)),))
    response = _call_peer(world, owner, non_owner, request)
    assert response.places == ((partition, 3, {}),), "an owner reports no dots of its own"


def _call_peer(world: ResizedCluster, at: NodeId, source: NodeId, message: Any) -> Any:
    now = Instant(world.cluster.now_ms, 1_700_000_000_000)
    (effect,) = world.cluster.cores[at].handle(Received(source, (message,)), now)
    return effect.message  # type: ignore[union-attr]


@pytest.mark.slow
def test_rebuild_skips_tables_that_the_node_does_not_own() -> None:
    """Such copies would miss deletes and revive values when a larger N made the node an owner."""
    cluster = MembershipCluster(sloppy=False, exchange_interval_ms=200, tombstone_age_ms=300)
    assert cluster.admin(N1, "alter table", "cart", {"n": 2}) is not None
    cluster.pass_ms(LONG_MS, 100)
    for key in SAMPLE_KEYS:
        cluster.put_ok(N1, key, b"old")
    owned = [key for key in SAMPLE_KEYS if cluster.stores[N3].get(cluster.place(key)[1])]
    assert 0 < len(owned) < len(SAMPLE_KEYS)
    cluster.lose_disk(N3)
    for _ in range(40):
        cluster.pass_ms(50)
        held = [key for key in SAMPLE_KEYS if cluster.stores[N3].get(cluster.place(key)[1])]
        assert {*held} <= {*owned}, "the rebuild copied unowned items"
    assert held == owned
