"""P4 for CRDT tables: retries count once, adds are never lost, and removals leave no residue."""

from dataclasses import replace
from typing import Any

import pytest
from clusters.disk_cluster import CART, DiskCluster, done, small

from dynamo.config import Limits
from dynamo.coordination.writes.building import limits as record_limits
from dynamo.coordination.writes.documents import ENTRIES_MAX
from dynamo.coordination.writes.follow_up import GAPS_MAX
from dynamo.crdt.documents import read, read_as_python
from dynamo.crdt.entries import Change, Entry, Kind, Removal, encode_change, encode_changes
from dynamo.errors import Code
from dynamo.messages.kv import PUT, Failed, Put, ReplicaPut
from dynamo.model.causal_history import History
from dynamo.model.types import Actor, ItemKey, OperationId
from dynamo.records.codec import (
    CONTEXT_BYTES_MAX,
    decode_document_value,
    encode_context,
    encode_record,
)
from dynamo.records.record import CausalContext, operation_id

KEY = b"post"


def start_cluster(**limits: int) -> DiskCluster:
    config = replace(small(3), limits=Limits(**limits))
    cart, *others = config.tables
    return DiskCluster(3, replace(config, tables=(replace(cart, conflict_rule="crdt"), *others)))


def change(cluster: DiskCluster, at: str, change: Change, context: bytes | None = None) -> bytes:
    return done(cluster.put(at, KEY, encode_change(change), context))


def increment(cluster: DiskCluster, at: str, amount: int = 1) -> None:
    change(cluster, at, Entry((), Kind.COUNTER, amount))


def read_counter(cluster: DiskCluster, at: str = "n1") -> int:
    entries = map(decode_document_value, cluster.get(at, KEY, 3).payloads)
    return read(entries, (), Kind.COUNTER, bytes)  # type: ignore[no-any-return]


ONE = encode_change(Entry((), Kind.COUNTER, 1))


def retry(cluster: DiskCluster, at: str, operation: OperationId, payload: bytes = ONE) -> Any:
    """Resend a write with the retry flag set."""
    id = int.from_bytes(operation[-4:], "big") + 10_000
    cluster.feed_message(
        at, Put(PUT, id, 0, 0, CART, KEY, b"", None, payload, operation, 0, False, True)
    )
    cluster.settle()
    return cluster.answers[id]


def test_increments_accumulate_in_one_share_per_node() -> None:
    cluster = start_cluster()
    for number in range(30):
        increment(cluster, f"n{1 + number % 3}", number)
    assert read_counter(cluster) == sum(range(30))
    assert len(cluster.record("n2", KEY).values) == 3 * 2  # a share and the last increment


def test_a_retry_through_the_same_node_is_counted_once() -> None:
    cluster = start_cluster()
    operation = cluster.operation()
    done(cluster.put("n1", KEY, encode_change(Entry((), Kind.COUNTER, 1)), None, operation))
    increment(cluster, "n1")
    done(retry(cluster, "n1", operation))
    assert read_counter(cluster) == 2


@pytest.mark.parametrize("payload", [b"", b"no change", b"\x91"])
def test_retry_with_a_malformed_payload_reports_the_first_attempt(payload: bytes) -> None:
    cluster = start_cluster()
    operation = cluster.operation()
    done(cluster.put("n1", KEY, ONE, None, operation))
    done(retry(cluster, "n1", operation, payload))
    done(retry(cluster, "n2", operation, payload))
    assert read_counter(cluster) == 1


def test_retry_is_refused_while_the_first_attempt_is_unreachable() -> None:
    """Applying it on both sides of the partition could count it twice."""
    cluster = start_cluster()
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    operation = cluster.operation()
    payload = encode_change(Entry((), Kind.COUNTER, 1))
    assert cluster.put("n1", KEY, payload, None, operation) is None
    refused = retry(cluster, "n2", operation)
    assert isinstance(refused, Failed)
    assert (refused.code, refused.unknown) == (Code.WRITE_TOO_OLD, True)
    cluster.release()
    assert cluster.outcome("n2", KEY, operation) == "applied"
    done(retry(cluster, "n2", operation))
    assert read_counter(cluster) == 1


def test_fenced_increment_is_never_counted() -> None:
    cluster = start_cluster()
    increment(cluster, "n1")
    operation = cluster.operation()
    assert cluster.outcome("n3", KEY, operation) == "not applied"
    late = cluster.put("n1", KEY, encode_change(Entry((), Kind.COUNTER, 1)), None, operation)
    assert isinstance(late, Failed)
    assert read_counter(cluster) == 1


def test_node_starts_a_new_share_after_losing_an_increment() -> None:
    """n1 crashes after replicating but before its sync. Reusing its share would double-count."""
    cluster = start_cluster()
    increment(cluster, "n1", 3)
    cluster.machines["n1"].disk_stopped = True  # type: ignore[index]
    done(cluster.put("n1", KEY, encode_change(Entry((), Kind.COUNTER, 4))))
    cluster.crash("n1")
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    cluster.start("n1")
    cluster.show_alive("n2", "n1")
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    assert cluster.put("n1", KEY, encode_change(Entry((), Kind.COUNTER, 2))) is None
    cluster.release()
    assert read_counter(cluster) == 9


@pytest.mark.slow
def test_many_crashes_leave_a_few_shares() -> None:
    """Each crash leaves a share that cannot be merged until its history gap closes."""
    cluster = start_cluster()
    for _ in range(12):
        increment(cluster, "n1")
        increment(cluster, "n1")
        assert len(cluster.record("n2", KEY).values) <= 2 * (1 + GAPS_MAX)
        cluster.crash("n1")
        cluster.start("n1")
        cluster.pass_ms(500)
    assert read_counter(cluster) == 24


def test_add_wins_over_a_concurrent_removal() -> None:
    cluster = start_cluster()
    red = Entry(("tags",), Kind.SET, b"red")
    change(cluster, "n1", red)
    context = cluster.get("n1", KEY).context
    change(cluster, "n2", red)
    change(cluster, "n3", Removal(("tags",), Kind.SET, b"red"), context)
    entries = map(decode_document_value, cluster.get("n1", KEY).payloads)
    assert read_as_python(entries, (), bytes) == {"tags": {b"red"}}


@pytest.mark.slow
def test_removed_elements_leave_nothing() -> None:
    cluster = start_cluster()
    empty = 0
    for number in range(100):
        cluster.now_ms += 10
        change(cluster, "n1", Entry(("tags",), Kind.SET, b"%d" % number))
        context = cluster.get("n2", KEY).context
        change(cluster, "n2", Removal(("tags",)), context)
        record = cluster.record("n3", KEY)
        assert not record.values
        empty = empty or len(record.operations)
    window = cluster.config.limits.operations_max
    assert len(record.operations) <= window


def test_stale_coordinator_refuses_a_removal() -> None:
    """It cannot know which entries the removed element had superseded."""
    cluster = start_cluster()
    red = Entry((), Kind.SET, b"red")
    change(cluster, "n1", red)
    cluster.hold("n1", "n3")
    cluster.hold("n2", "n3")
    change(cluster, "n1", red)
    context = cluster.get("n1", KEY, r=1).context
    removal = encode_change(Removal((), Kind.SET, b"red"))
    refused = cluster.put("n3", KEY, removal, context)
    assert isinstance(refused, Failed)
    assert (refused.code, refused.unknown) == (Code.NOT_SERVING, False)
    cluster.release()
    cluster.pass_ms(200)
    done(cluster.put("n3", KEY, removal, context))
    assert all(not cluster.record(node, KEY).values for node in ("n1", "n2", "n3"))


def test_multi_change_write_applies_once_through_two_coordinators() -> None:
    """After the partition heals, each entry exists once and can be removed separately."""
    cluster = start_cluster()
    change(cluster, "n1", Entry(("tags",), Kind.SET, b"red"))
    context = cluster.get("n1", KEY).context
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    additions = [Entry(("tags",), Kind.SET, b"blue"), Entry(("name",), Kind.REGISTER, b"page")]
    payload = encode_changes([Removal(("tags",)), *additions])
    operation = cluster.operation()
    assert cluster.put("n1", KEY, payload, context, operation) is None
    done(cluster.put("n2", KEY, payload, context, operation))
    cluster.release()
    cluster.pass_ms(500)
    response = cluster.get("n3", KEY, 3)
    assert read_as_python(map(decode_document_value, response.payloads), (), bytes) == {
        "tags": {b"blue"},
        "name": b"page",
    }
    change(cluster, "n3", Removal(("tags",)), response.context)
    assert read_as_python(
        map(decode_document_value, cluster.get("n1", KEY, 3).payloads), (), bytes
    ) == {"name": b"page"}
    assert cluster.outcome("n2", KEY, operation) == "applied"


def test_multi_change_write_is_atomic() -> None:
    cluster = start_cluster()
    increment(cluster, "n1")
    payload = encode_changes([Entry((), Kind.COUNTER, 5), Entry(("field",), Kind.FLAG, True)])
    refused = cluster.put("n1", KEY, payload)
    assert isinstance(refused, Failed)
    assert refused.code == Code.INVALID_REQUEST
    assert read_counter(cluster) == 1


def test_multi_change_context_covers_only_its_own_entries() -> None:
    cluster = start_cluster()
    change(cluster, "n1", Entry((), Kind.SET, b"red"))
    several = encode_changes([Entry((), Kind.SET, b"blue"), Entry((), Kind.SET, b"grey")])
    context = done(cluster.put("n1", KEY, several))
    change(cluster, "n1", Removal(()), context)
    assert read_as_python(
        map(decode_document_value, cluster.get("n1", KEY).payloads), (), bytes
    ) == {b"red"}


def test_invalid_change_is_rejected() -> None:
    cluster = start_cluster()
    increment(cluster, "n1")
    for payload in (b"", b"bytes", encode_change(Entry(("field",), Kind.FLAG, True))):
        refused = cluster.put("n1", KEY, payload)
        assert isinstance(refused, Failed)
        assert refused.code == Code.INVALID_REQUEST
    assert read_counter(cluster) == 1


def test_large_document_is_replicated_as_a_patch() -> None:
    """A replica with a different base record requests the whole record."""
    cluster = start_cluster()
    for number in range(60):
        change(cluster, f"n{1 + number % 2}", Entry((), Kind.SET, b"%d" % number * 8))
    cluster.begin_put("n1", KEY, encode_change(Entry((), Kind.SET, b"small")))
    puts = [message for _, _, message in cluster.wires if isinstance(message, ReplicaPut)]
    whole = len(encode_record(cluster.record("n1", KEY)))
    assert len(puts) == 2
    assert all(len(put.record) < whole / 10 for put in puts)
    cluster.settle()
    cluster.hold("n1", "n3")
    change(cluster, "n1", Entry((), Kind.SET, b"missed by n3"))
    cluster.wires.clear()
    cluster.release()
    change(cluster, "n1", Entry((), Kind.SET, b"the next"))
    records = [cluster.record(node, KEY) for node in ("n1", "n2", "n3")]
    assert records[0] == records[1] == records[2]
    assert len(records[0].values) == 63


def test_entry_limit_does_not_block_removals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record_limits, "ENTRIES_MAX", 3)
    cluster = start_cluster()
    for element in (b"a", b"b", b"c", b"c"):
        change(cluster, "n1", Entry((), Kind.SET, element))
    refused = cluster.put("n1", KEY, encode_change(Entry((), Kind.SET, b"d")))
    assert isinstance(refused, Failed)
    assert refused.code == Code.VALUE_TOO_LARGE
    change(cluster, "n1", Removal((), Kind.SET, b"a"), cluster.get("n1", KEY).context)
    change(cluster, "n1", Entry((), Kind.SET, b"d"))


@pytest.mark.parametrize(("attempts", "fitting"), [(1, 4), (2, 4), (3, 2)])
def test_repeated_entries_leave_the_room_in_a_document(attempts: int, fitting: int) -> None:
    """Their bytes are free up to half of the limit."""
    cluster = start_cluster(value_bytes_max=20 << 10, record_bytes_max=84 << 10)
    for element in b"ab":
        payload = encode_change(Entry((), Kind.SET, bytes([element]) * 19_000))
        operation = cluster.operation()
        for node in ("n1", "n2", "n3")[:attempts]:
            cluster.begin_put(node, KEY, payload, None, operation, retried=node != "n1")
        cluster.settle()
    assert len(cluster.record("n1", KEY).values) == 2 * attempts
    payloads = [encode_change(Entry((), Kind.SET, bytes([each]) * 19_000)) for each in b"cde"]
    refused = [each for each in payloads if isinstance(cluster.put("n1", KEY, each), Failed)]
    assert 5 - len(refused) == fitting


def test_oversized_merged_document_can_shrink() -> None:
    cluster = start_cluster(value_bytes_max=20 << 10, record_bytes_max=84 << 10)
    cluster.hold("n1", "n2")
    cluster.hold("n2", "n1")
    for node, elements in (("n1", b"abcd"), ("n2", b"efgh")):
        for element in elements:
            entry = Entry((), Kind.SET, bytes([element]) * 19_000)
            done(cluster.put(node, KEY, encode_change(entry), w=1))
    cluster.release()
    cluster.pass_ms(500)
    assert len(cluster.record("n1", KEY).values) == 8
    change(cluster, "n1", Removal((), Kind.SET, b"a" * 19_000), cluster.get("n1", KEY).context)
    assert len(cluster.record("n1", KEY).values) == 7


def test_context_of_the_largest_document_fits_the_limit() -> None:
    operations = [operation_id(number, 1, number) for number in range(1, ENTRIES_MAX + 1)]
    history = History({Actor(f"node-{i}/0123456789"): 1 << 40 for i in range(9)}, {})
    context = encode_context(ItemKey(b""), CausalContext(history, 1 << 60, tuple(operations)))
    assert len(context) < CONTEXT_BYTES_MAX
