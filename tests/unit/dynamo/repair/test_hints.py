"""The hint store: merging, durability, size limit, reads and corruption."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from clusters.hint_holder import N1, N2, N3, N10, RING, HintHolder, key_of, record_of

from dynamo.messages.events import Ack, Disconnect, Send
from dynamo.messages.kv import (
    DIGEST_ONLY,
    REPLICA_GET,
    REPLICA_RECORD,
    REPLICA_REFUSED,
    REPLICA_SAME,
    ReplicaDigest,
    ReplicaGet,
    ReplicaRecord,
    ReplicaRefused,
    ReplicaSame,
)
from dynamo.model.keys import item_key, partition_bounds
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import CORRUPT, DISK_FULL, MEMORY_FULL, NO_HINT
from dynamo.records.codec import DIGEST_BYTES, decode_record
from dynamo.repair.handoff.hints import (
    HINTS_FULL,
    READDRESSING,
    RECOUNTED_HINTS,
    Hint,
    HintUsage,
    LocalCopies,
    hint_key,
    is_hint_key,
    parse_hint_key,
)
from dynamo.repair.recovery.boot import FORGOT
from dynamo.ring.joint import Rings


def test_a_hint_is_acknowledged_when_it_is_durable() -> None:
    world = HintHolder()
    assert world.keep(N1, key_of(b"a"), record_of("n2", 1)) is None
    assert world.tokens() == [Ack(N3, 4, None, True, 1000.0)]
    assert world.metrics.hints_kept == 1


def test_writes_merge_into_one_hint() -> None:
    world, key = HintHolder(), key_of(b"a")
    for record in (record_of("a1", 1), record_of("b1", 1), record_of("a1", 1)):
        world.keep(N1, key, record)
    (hint,) = world.hints.page(N1, ItemKey(b""))
    assert {value.actor for value in decode_record(hint.record).values} == {"a1", "b1"}
    assert world.hints.kept()[N1].hints == 1


def test_matching_base_replaces_the_hint() -> None:
    world, key = HintHolder(), key_of(b"a")
    first, second = record_of("a1", 1), record_of("b1", 1)
    world.keep(N1, key, first)
    world.keep(N1, key, second, base=first[:DIGEST_BYTES])
    assert world.hints.page(N1, ItemKey(b"")) == [Hint(N1, key, second)]


def test_older_record_does_not_resurrect_a_value() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("a1", 2))
    world.keep(N1, key, record_of("a1", 1))
    held = world.hints.held(key, (N1,))
    assert held is not None
    assert [value.counter for value in decode_record(held).values] == [2]


def test_owner_name_prefixes_do_not_collide() -> None:
    world = HintHolder()
    world.keep(N1, key_of(b"a"), record_of("a1", 1))
    world.keep(N10, key_of(b"b"), record_of("a1", 1))
    assert [hint.key for hint in world.hints.page(N1, ItemKey(b""))] == [key_of(b"a")]
    assert [hint.key for hint in world.hints.page(N10, ItemKey(b""))] == [key_of(b"b")]


def test_pages_are_in_key_order() -> None:
    world = HintHolder()
    keys = sorted(key_of(b"%d" % n, partition) for n in range(50) for partition in (0, 0xFFFF))
    for key in reversed(keys):
        world.keep(N1, key, record_of("a1", 1))
    seen: list[ItemKey] = []
    while page := world.hints.page(N1, seen[-1] if seen else ItemKey(b"")):
        seen += [hint.key for hint in page]
    assert seen == keys


def test_delivered_hint_is_deleted_unless_changed() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("a1", 1))
    (sent,) = world.hints.page(N1, ItemKey(b""))
    world.keep(N1, key, record_of("a1", 2))
    assert not world.hints.delivered(sent)
    (newer,) = world.hints.page(N1, ItemKey(b""))
    assert world.hints.delivered(newer)
    assert not world.hints.delivered(newer), "it is gone already"
    assert world.hints.kept() == {}
    assert world.hints.bytes_held() == 0
    assert world.metrics.hints_delivered == 1
    world.hints.validate()


def test_usage_survives_a_restart() -> None:
    world = HintHolder()
    for number in range(70):
        world.keep(N1 if number % 2 else N2, key_of(b"%d" % number), record_of("a1", 1))
    again = world.opened()
    assert again.kept() == world.hints.kept()
    assert again.kept()[N1].hints == 35


def test_size_limit_refuses_hints() -> None:
    world = HintHolder(bytes_max=1000)
    answers = [world.keep(N1, key_of(b"%d" % n), record_of("a1", 1)) for n in range(30)]
    refused = [answer for answer in answers if isinstance(answer, ReplicaRefused)]
    assert answers[0] is None
    assert refused
    assert {answer.cause for answer in refused} == {HINTS_FULL}
    assert world.metrics.hints_refused == len(refused)
    assert world.hints.bytes_held() <= 1000
    assert world.keep(N1, key_of(b"0"), record_of("a1", 1)) is None, "it grows by nothing"
    (first, *_) = world.hints.page(N1, ItemKey(b""))
    world.hints.delivered(first)
    assert world.keep(N2, key_of(b"x"), record_of("a1", 1)) is None, "there is room again"


@pytest.mark.parametrize("cause", [MEMORY_FULL, DISK_FULL])
def test_full_store_refuses_except_deletes_on_a_full_disk(cause: str) -> None:
    world = HintHolder()
    world.refusal = cause
    answer = world.keep(N1, key_of(b"a"), record_of("a1", 1))
    assert isinstance(answer, ReplicaRefused)
    assert answer.cause == cause
    deleted = world.keep(N1, key_of(b"a"), record_of("a1", 1, None))
    assert (deleted is None) == (cause == DISK_FULL)


@pytest.mark.parametrize(
    ("owner", "key"), [(N3, key_of(b"a")), (N1, item_key(PartitionId(0), TableId(9), b"a", b""))]
)
def test_unknown_owner_or_table_is_refused(owner: NodeId, key: ItemKey) -> None:
    assert isinstance(HintHolder().keep(owner, key, record_of("a1", 1)), ReplicaRefused)


@pytest.mark.parametrize("damage", [lambda record: record[:-1], lambda record: b"x" * 30])
def test_malformed_record_disconnects(damage: Callable[[bytes], bytes]) -> None:
    assert isinstance(HintHolder().keep(N1, key_of(b"a"), damage(record_of("a1", 1))), Disconnect)


def test_read_merges_the_hints_of_all_owners() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("a1", 1))
    world.keep(N2, key, record_of("b1", 1))
    answer = world.ask(key)
    assert isinstance(answer, ReplicaRecord)
    assert answer.record is not None
    assert len(decode_record(answer.record).values) == 2


def test_digest_reads_and_missing_hints() -> None:
    world, key = HintHolder(), key_of(b"a")
    assert world.ask(key) == ReplicaRefused(REPLICA_REFUSED, 7, NO_HINT)
    record = record_of("a1", 1)
    world.keep(N1, key, record)
    assert isinstance(world.ask(key, record[:DIGEST_BYTES]), ReplicaSame)
    assert isinstance(world.ask(key, DIGEST_ONLY), ReplicaDigest)
    assert isinstance(world.ask(key_of(b"other")), ReplicaRefused)


def test_partition_scans_exclude_hints() -> None:
    world = HintHolder()
    world.keep(N1, key_of(b"a", 0xFFFF), record_of("a1", 1))
    for partition in (0, 0xFFFF):
        assert world.store.scan(*partition_bounds(PartitionId(partition)), 10) == []


def test_hint_key_round_trips() -> None:
    store_key = hint_key(N10, key_of(b"a"))
    assert parse_hint_key(store_key) == (N10, key_of(b"a"))
    assert is_hint_key(store_key)
    assert not is_hint_key(key_of(b"a", 0xFFFF))


def test_usage_counts_keys_and_records() -> None:
    world, key = HintHolder(), key_of(b"a")
    record = record_of("a1", 1)
    world.keep(N1, key, record)
    assert world.hints.kept() == {N1: HintUsage(1, len(hint_key(N1, key)) + len(record))}


AS_REPLICA = Send(N10, ReplicaRecord(REPLICA_RECORD, 6, b"as a replica"))
"""The node's response as an ordinary replica."""


def get_all(
    world: HintHolder, key: ItemKey, known: bytes = b"another!", as_replica: Send = AS_REPLICA
) -> object:
    """Return the response to a gap check or outcome lookup."""
    return world.hints.get_all(N10, ReplicaGet(REPLICA_GET, 6, key, known), as_replica).message


def test_only_get_all_sees_a_former_owners_record() -> None:
    world, key, leftover = HintHolder(), key_of(b"a"), record_of("x", 1)
    assert get_all(world, key) == ReplicaRefused(REPLICA_REFUSED, 6, NO_HINT)
    world.store.put(key, leftover, None)
    assert get_all(world, key) == ReplicaRecord(REPLICA_RECORD, 6, leftover)
    reader = ReplicaGet(REPLICA_GET, 8, key, None)
    assert world.hints.get(N10, reader) == Send(N10, ReplicaRefused(REPLICA_REFUSED, 8, NO_HINT))


def test_get_all_includes_an_owners_hints() -> None:
    world, key, hint = HintHolder(), key_of(b"a"), record_of("x", 1)
    world.keep(N1, key, hint)
    ring = replace(RING, owners=((N1, N3, N2, N10),) * RING.partitions)
    world.rings = Rings(ring)
    world.hints = world.opened()
    assert get_all(world, key) == ReplicaRecord(REPLICA_RECORD, 6, hint)
    assert get_all(world, key, hint[:DIGEST_BYTES]) == ReplicaSame(REPLICA_SAME, 6)
    assert get_all(world, key_of(b"b")) == AS_REPLICA.message
    world.store.put(key, own := record_of("y", 1), None)
    joined = world.hints.everything(key)
    assert joined.record is not None
    assert {value.actor for value in decode_record(joined.record).values} == {"x", "y"}
    assert get_all(world, key) == ReplicaRecord(REPLICA_RECORD, 6, joined.record)
    assert own != joined.record


def test_rebuilding_owner_refuses_get_all() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("x", 1))
    world.rings = Rings(replace(RING, owners=((N1, N3, N2, N10),) * RING.partitions))
    world.hints = world.opened()
    rebuilding = Send(N10, ReplicaRefused(REPLICA_REFUSED, 6, "rebuilding"))
    assert get_all(world, key, as_replica=rebuilding) == rebuilding.message


@pytest.mark.parametrize("damaged", [hint_key(N1, key_of(b"a")), key_of(b"a")])
def test_corrupt_copy_refuses_get_all(damaged: bytes) -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("x", 1))
    world.store.put(key, record_of("y", 1), None)
    world.damage(damaged)
    assert world.hints.everything(key) == LocalCopies(None, CORRUPT)
    assert get_all(world, key) == ReplicaRefused(REPLICA_REFUSED, 6, CORRUPT)


def test_corrupt_hint_is_refused_and_replaced() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("x", 1))
    world.damage(hint_key(N1, key))
    assert world.ask(key) == ReplicaRefused(REPLICA_REFUSED, 7, CORRUPT)
    later = record_of("y", 1)
    world.keep(N1, key, later)
    assert world.hints.page(N1, ItemKey(b"")) == [Hint(N1, key, later)]
    assert world.hints.count() == 1
    assert (world.metrics.hints_lost, world.metrics.corrupt_records) == (1, 1)


@pytest.mark.parametrize("noticed_before_the_start", [False, True])
def test_corrupt_hints_are_dropped(noticed_before_the_start: bool) -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("x", 1))
    world.keep(N2, key, record_of("x", 1))
    world.damage(hint_key(N1, key))
    if noticed_before_the_start:
        world.hints = world.opened()
    world.hints.drop_corrupt(N1)
    world.validate()
    assert set(world.hints.kept()) == {N2}
    assert not world.store.damaged_keys
    assert world.hints.everything(key) == LocalCopies(record_of("x", 1))


def test_get_all_is_refused_while_readdressing() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("x", 1))
    world.rings = Rings(RING, moved=True)
    world.hints = world.opened()
    assert get_all(world, key_of(b"b")) == ReplicaRefused(REPLICA_REFUSED, 6, READDRESSING)
    assert world.hints.everything(key_of(b"b")) == LocalCopies(None, READDRESSING)
    while world.hints.needs_readdressing():
        world.hints.readdress(lambda key, record: None)
    assert get_all(world, key_of(b"b")) == ReplicaRefused(REPLICA_REFUSED, 6, NO_HINT)


def test_local_writes_have_the_same_limits() -> None:
    world = HintHolder(bytes_max=1000)
    key = key_of(b"a")
    room = 1000 - len(hint_key(N1, key))
    assert world.hints.refuses(N1, key, room) == ""
    assert world.hints.refuses(N1, key, room + 1) == HINTS_FULL
    world.keep(N1, key, record_of("x", 1))
    assert world.hints.refuses(N1, key, room) == "", "it takes the place of what is kept"
    assert world.hints.refuses(N2, key, room) == HINTS_FULL
    world.rings = Rings(RING, moved=True)
    assert world.opened().refuses(N1, key, 1) == READDRESSING


def test_deleted_hints_are_reported() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.keep(N1, key, record_of("x", 1))
    world.hints.delivered(Hint(N1, key, record_of("x", 2)))
    assert not world.dropped, "it holds something else"
    world.hints.delivered(Hint(N1, key, record_of("x", 1)))
    world.keep(N2, key, record_of("x", 1))
    world.damage(hint_key(N2, key))
    world.hints.drop_corrupt(N2)
    assert world.dropped == [3, 3]


def test_local_write_sets_the_forgot_flag() -> None:
    world, key = HintHolder(), key_of(b"a")
    world.hints.keep_own(N1, key, record_of("x", 1), b"", 9)
    assert world.store.get_meta(FORGOT)
    assert world.tokens()[-1] == 9
    assert world.hints.held(key, (N1, N2)) == record_of("x", 1)
    world.validate()


def test_a_corrupt_hint_among_many_is_counted_until_the_others_are_delivered() -> None:
    world = HintHolder()
    keys = [key_of(b"%d" % number) for number in range(RECOUNTED_HINTS + 2)]
    for key in keys:
        world.keep(N1, key, record_of("x", 1))
    world.damage(hint_key(N1, keys[0]))
    world.hints.drop_corrupt(N1)
    assert world.hints.count() == len(keys)
    for key in keys[1:]:
        assert world.hints.delivered(Hint(N1, key, record_of("x", 1)))
    world.hints.validate()
    world.hints.drop_corrupt(N1)
    assert (world.hints.kept(), world.metrics.hints_lost) == ({}, 1)


def test_the_corrupt_hint_of_a_removed_owner_is_dropped() -> None:
    world, key, removed = HintHolder(), key_of(b"a"), NodeId("gone")
    world.hints.take(Hint(removed, key, record_of("x", 1)), b"", None)
    world.rings = Rings(RING, moved=True)
    world.hints = world.opened()
    world.damage(hint_key(removed, key))
    while world.hints.needs_readdressing():
        world.hints.readdress(lambda key, record: None)
    assert world.hints.owed() == 0
