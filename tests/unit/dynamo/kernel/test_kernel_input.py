"""The kernel's responses to invalid input from clients and peers."""

import mmh3
import msgpack
import pytest
from clusters.single_node import CART, SESSION, WALL_MS, SingleNode, sent

from dynamo.errors import Code, CorruptData
from dynamo.messages import registry
from dynamo.messages.events import Disconnect
from dynamo.messages.kv import (
    OUTCOME_REQUEST,
    REPAIR_REQUEST,
    REPLICA_GET,
    REPLICA_PAGE,
    REPLICA_PUT,
    REPLICA_RECORD,
    REPLICA_SAME,
    REPLICA_SCAN,
    REPLICA_STORED,
    Failed,
    GetResponse,
    OutcomeRequest,
    Put,
    PutResponse,
    RepairRequest,
    ReplicaGet,
    ReplicaPage,
    ReplicaPut,
    ReplicaRecord,
    ReplicaRefused,
    ReplicaSame,
    ReplicaScan,
    ReplicaStored,
)
from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.keys import item_key_bytes_max
from dynamo.model.types import Actor, ItemKey, NodeId, PartitionId, TableId
from dynamo.records.codec import CONTEXT_FORMAT, DIGEST_BYTES, decode_record, encode_record
from dynamo.records.record import Record, operation_id

CLIENT, OTHER = 7, 8
N2, N3 = NodeId("n2"), NodeId("n3")
STAMP = (WALL_MS + 1000) << 16


@pytest.fixture
def world() -> SingleNode:
    linked = SingleNode()
    linked.link_all()
    return linked


def failure(world: SingleNode, message: Put | object) -> Failed:
    (answer,) = sent(world.feed_message(CLIENT, message), Failed, CLIENT)
    assert not answer.unknown, "nothing was written"
    assert world.kernel.in_flight() == 0
    return answer


def context(vector: dict[str, int], table: TableId = CART) -> bytes:
    """Encode any vector as a context for the item `key`, with valid checksums."""
    item = SingleNode().place(b"key", table)[1]
    body = CONTEXT_FORMAT + mmh3.mmh3_32_digest(item) + msgpack.packb((vector, None, 0, ()))
    return body + mmh3.mmh3_32_digest(body)


def finish(world: SingleNode, message: Put) -> PutResponse:
    """Complete a put with the local copy and n2's acknowledgement."""
    effects = world.feed_message(CLIENT, message)
    (shipped,) = sent(effects, ReplicaPut, N2)
    done = sent(world.persist(), PutResponse, CLIENT)
    stored = ReplicaStored(REPLICA_STORED, (shipped.id,), True)
    done += sent(world.feed_message(N2, stored), PutResponse, CLIENT)
    (answer,) = done
    return answer


# invalid client requests


@pytest.mark.parametrize(
    ("code", "changes"),
    [
        (Code.KEY_TOO_LARGE, {"key": b""}),
        (Code.KEY_TOO_LARGE, {"key": b"k" * 1025}),
        (Code.KEY_TOO_LARGE, {"sort_key": b"k" * 1025}),
        (Code.VALUE_TOO_LARGE, {"payload": bytes((1 << 20) + 1)}),
        (Code.UNKNOWN_TABLE, {"table": 99}),
        (Code.UNKNOWN_TABLE, {"table": -1}),
        (Code.INVALID_QUORUM, {"w": 4}),
        (Code.INVALID_QUORUM, {"w": -1}),
        (Code.INVALID_REQUEST, {"operation": b"short"}),
        (Code.INVALID_REQUEST, {"operation": operation_id(2 * STAMP, 1, 1)}),
        (Code.NOT_SERVING, {"operation": operation_id(STAMP + (60_000 << 16), 1, 1)}),
        (Code.INVALID_CONTEXT, {"context": b"\x01garbage"}),
        (Code.INVALID_CONTEXT, {"context": bytes(100_000)}),
        (Code.INVALID_CONTEXT, {"context": context({"n2/a": 5}, SESSION)}),
        (Code.INVALID_CONTEXT, {"context": context({"n1/a": 1 << 40})}),
        (Code.INVALID_CONTEXT, {"context": context({"n2/a": 1 << 63})}),
        (Code.INVALID_CONTEXT, {"context": context({"n2/a": 0})}),
        (Code.DEADLINE_EXCEEDED, {"deadline_ms": -1}),
        (Code.WRONG_RING, {"epoch": 99}),
    ],
    ids=lambda each: each.name if isinstance(each, Code) else next(iter(each)),
)
def test_an_invalid_put_is_rejected_without_writing(
    world: SingleNode, code: Code, changes: dict[str, object]
) -> None:
    answer = failure(world, world.put(b"key")._replace(**changes))
    assert Code(answer.code) is code
    assert answer.message or code is Code.DEADLINE_EXCEEDED
    assert world.store.scan(ItemKey(b""), ItemKey(b"\xff" * 9), 10) == []


def test_the_context_helper_builds_valid_contexts(world: SingleNode) -> None:
    assert sent(
        world.feed_message(CLIENT, world.put(b"key", context=context({"n2/a": 5}))), ReplicaPut
    )


@pytest.mark.parametrize("r", [-1, 4])
def test_a_read_quorum_outside_1_to_n_is_refused(world: SingleNode, r: int) -> None:
    assert failure(world, world.get(b"key", r=r)).code == Code.INVALID_QUORUM


@pytest.mark.parametrize("operation", [b"", b"x" * 4096, operation_id((1 << 63) - 1, 1, 1)])
def test_an_outcome_lookup_rejects_invalid_operation_ids(
    world: SingleNode, operation: bytes
) -> None:
    """A fence would keep an oversized or future id in the record indefinitely."""
    ask = OutcomeRequest(OUTCOME_REQUEST, 1, 0, 0, CART, b"key", b"", operation)  # type: ignore[arg-type]
    assert failure(world, ask).code == Code.INVALID_REQUEST


def test_the_timeout_is_capped(world: SingleNode) -> None:
    world.feed_message(CLIENT, world.get(b"key", deadline_ms=1 << 62))
    assert sent(world.pass_ms(60_100), Failed, CLIENT)
    world.pass_ms(1000)
    assert world.kernel.components.gets.deadline() is None, "and no timer is left"


def test_a_rebuilding_node_reports_unknown_tables() -> None:
    world = SingleNode(rebuilding=True)
    world.link_all()
    assert failure(world, world.get(b"key", table=TableId(-1))).code == Code.UNKNOWN_TABLE


# member-only messages


@pytest.mark.parametrize(
    "message",
    [
        ReplicaPut(REPLICA_PUT, 1, ItemKey(b"12345678"), b"record", b""),
        ReplicaScan(REPLICA_SCAN, 1, PartitionId(0), ItemKey(b"")),
        ReplicaRecord(REPLICA_RECORD, 1, None),
        ReplicaSame(REPLICA_SAME, 1),
        ReplicaStored(REPLICA_STORED, (4, 5), True),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_member_only_message_disconnects_a_client(world: SingleNode, message: object) -> None:
    world.feed_message(CLIENT, world.put(b"key"), world.get(b"key"))
    (effect,) = world.feed_message(OTHER, message)
    assert isinstance(effect, Disconnect)
    assert effect.to == OTHER
    assert world.kernel.in_flight() == 2, "the message completed a request"


def test_a_repair_request_rejects_oversized_keys(world: SingleNode) -> None:
    limit = item_key_bytes_max(world.config.limits)
    key = world.place(b"key")[1]
    for size, cut_off in ((limit, False), (limit + 1, True)):
        long = ItemKey(key.ljust(size, b"x"))
        effects = world.feed_message(CLIENT, RepairRequest(REPAIR_REQUEST, long))
        assert bool(effects) is cut_off


def test_replica_same_without_a_digest_does_not_count(world: SingleNode) -> None:
    (asked,) = sent(world.feed_message(CLIENT, world.get(b"key")), ReplicaGet)
    for node in (N2, N3):
        effects = world.feed_message(node, ReplicaSame(REPLICA_SAME, asked.id))
        assert not sent(effects, GetResponse)


# forged contexts and damaged records


def test_a_forged_dot_of_another_node_breaks_nothing_there(world: SingleNode) -> None:
    """n2 took a context that claims a dot of n1 from the far future; n1 still writes the item."""
    actor, forged = Actor("n1/a"), (1 << 32) + 500
    key = world.place(b"key")[1]
    record = encode_record(Record(History({actor: forged, "n2/a": 9}, NO_GAPS), 0, {}, ()))
    world.feed_message(N2, ReplicaPut(REPLICA_PUT, 1, key, record, b""))
    world.persist()
    first = finish(world, world.put(b"key", b"one"))
    finish(world, world.put(b"key", b"two", context=first.context))
    finish(world, world.put(b"elsewhere"))
    assert world.identity.issued(world.place(b"elsewhere")[0]) < forged, "only this item suffers"
    get = sent(world.feed_message(CLIENT, world.get(b"key", r=1)), GetResponse, CLIENT)
    assert [done.payloads for done in get] == [(b"two",)]


def test_a_record_whose_digest_is_wrong_ends_the_link(world: SingleNode) -> None:
    key = world.place(b"key")[1]
    (effect,) = world.feed_message(N2, ReplicaPut(REPLICA_PUT, 1, key, b"\x00" * 40, b""))
    assert isinstance(effect, Disconnect)


def test_a_page_with_a_corrupt_record_is_discarded_and_disconnects() -> None:
    world = SingleNode(rebuilding=True)
    peer, scan = _scans_of(world, world.peers[0])[0]
    missing = world.kernel.missing_partitions()
    bad = b"digest__" + b"body"
    key = ItemKey(scan.partition.to_bytes(2, "big") + bytes(8))
    page = ReplicaPage(REPLICA_PAGE, scan.id, ((key, bad),), True, True)
    effects = world.feed_message(peer, page)
    assert [effect for effect in effects if isinstance(effect, Disconnect)]
    assert world.kernel.missing_partitions() == missing
    assert world.store.get(key) is None


def test_records_of_a_dropped_table_are_carried_along_by_a_rebuild() -> None:
    """Two co-owners send a record of a table that is not in this node's configuration."""
    world = SingleNode(rebuilding=True)
    pages = 0
    for _ in range(2):
        for peer in world.peers:
            for node, scan in _scans_of(world, peer):
                actor = Actor(f"{node}/a")
                one = Record(History({actor: 5}, NO_GAPS), 0, {}, ())
                key = ItemKey(scan.partition.to_bytes(2, "big") + (77).to_bytes(4, "big") + b"old")
                item = (key, encode_record(one))
                page = ReplicaPage(REPLICA_PAGE, scan.id, (item,), True, True)
                effects = world.feed_message(node, page)
                assert not [e for e in effects if isinstance(e, Disconnect)]
                pages += 1
    assert pages
    assert world.metrics.rebuilt_records


def _scans_of(world: SingleNode, peer: NodeId) -> list[tuple[NodeId, ReplicaScan]]:
    world.now_ms += 6000
    return [(peer, scan) for scan in sent(world.link(peer), ReplicaScan, peer)]


class DamagedStore:
    """Makes reads of `keys` raise CorruptData until they are rewritten."""

    def __init__(self, world: SingleNode) -> None:
        self.world, self.keys = world, set[bytes]()
        self._get = world.store.get
        world.store.get = self.get  # type: ignore[method-assign]
        put = world.store.put

        def heal(key: ItemKey, record: bytes, token: object) -> None:
            self.keys.discard(key)
            put(key, record, token)

        world.store.put = heal  # type: ignore[method-assign]

    def get(self, key: ItemKey) -> bytes | None:
        if key in self.keys:
            raise CorruptData("a byte has flipped")
        return self._get(key)


@pytest.mark.parametrize("asked_by", ["a client through here", "a replica read", "a put"])
def test_any_access_repairs_a_corrupt_record(world: SingleNode, asked_by: str) -> None:
    finish(world, world.put(b"key", b"value"))
    key = world.place(b"key")[1]
    intact = world.store.get(key)
    assert intact is not None
    damage = DamagedStore(world)
    damage.keys.add(key)
    if asked_by == "a put":
        assert failure(world, world.put(b"key", b"new")).code == Code.CORRUPT_DATA
    elif asked_by == "a replica read":
        effects = world.feed_message(CLIENT, ReplicaGet(REPLICA_GET, 1, key, None))
        (refused,) = sent(effects, ReplicaRefused, CLIENT)
        assert refused.cause == "corrupt data"
    else:
        asked = sent(world.feed_message(CLIENT, world.get(b"key")), ReplicaGet)
        for node in (N2, N3):
            answer = ReplicaRecord(REPLICA_RECORD, asked[0].id, intact)
            done = sent(world.feed_message(node, answer), GetResponse, CLIENT)
        assert done[0].payloads == (b"value",)
    repair = sent(world.pass_ms(500), ReplicaGet)
    for node in (N2, N3):
        world.feed_message(node, ReplicaRecord(REPLICA_RECORD, repair[0].id, intact))
    assert not damage.keys, "the record was written anew"
    assert world.metrics.corrupt_records + world.metrics.read_repairs >= 1
    assert world.read_alone(b"key").payloads == (b"value",)


def test_malformed_records_with_valid_digests_are_rejected() -> None:
    mark = bytes(8)
    parts = [
        (2, mark, {"n1/a": -1}, None, 0, {}, ()),
        (2, mark, {1: 1}, None, 0, {}, ()),
        (2, mark, {"n1/a": 5}, {"n1/a": ((4, 9),)}, 0, {}, ()),
        (2, mark, {"n1/a": 5}, {"n1/a": None}, 0, {}, ()),
        (2, mark, {"n1/a": 5}, None, "floor", {}, ()),
        (2, mark, {"n1/a": 5}, None, 0, {b"short": 1}, ()),
        (2, mark, {"n1/a": 5}, None, 0, {bytes(20): 3}, ()),
        (2, mark, {"n1/a": 5}, None, 0, {}, (("n1/a", 6, 1, bytes(20), b"v"),)),
        (2, mark, {"n1/a": 5}, None, 0, {}, (("n1/a", 5, None, bytes(20), b"v"),)),
        (2, mark, None, None, None, None, None),
        (1, mark, {"n1/a": 5}, None, 0, {}, ()),
        (2, b"short", {"n1/a": 5}, None, 0, {}, ()),
        (2, 12345678, {"n1/a": 5}, None, 0, {}, ()),
        (2, {"n1/a": 5}, None, 0, {}, ()),
        (3, mark, {"n1/a": 5}, None, 0, {}, None, ()),
        (4, mark, {"n1/a": 5}, None, 0, {}, (), None, ()),
        (4, mark, {"n1/a": 5}, None, 0, {}, (), 0, ()),
    ]
    for body in map(msgpack.packb, parts):
        with pytest.raises(CorruptData):
            decode_record(mmh3.mmh3_x64_128_digest(body)[:DIGEST_BYTES] + body)


def test_every_message_has_a_handler() -> None:
    """An unsolicited response must not crash the kernel."""
    taken = SingleNode().kernel._handlers.keys()
    assert {spec.message_type for spec in registry.SPECS.values()} - taken == set()
