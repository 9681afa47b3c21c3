"""P4 for tables that merge by themselves: a retry never counts twice, an add is never lost, and
what was removed leaves nothing behind. On whole kernels, joined by hand."""

from dataclasses import replace
from typing import Any

import pytest
from kernel_cluster import CART, KernelCluster, done, small

from dynamo.config import Limits
from dynamo.coordination.writes import record_builder as composing
from dynamo.coordination.writes.documents import ENTRIES_MAX
from dynamo.coordination.writes.put import GAPS_MAX
from dynamo.crdt.documents import plain, read
from dynamo.crdt.entries import Change, Entry, Kind, Removal, packed, packed_as_one
from dynamo.errors import Code
from dynamo.messages.kv import PUT, Failed, Put, ReplicaPut
from dynamo.model.causal_history import History
from dynamo.model.types import Actor, ItemKey, OperationId
from dynamo.records.codec import CONTEXT_BYTES_MAX, decode_shown, encode_context, encode_record
from dynamo.records.record import CausalContext, operation_id

KEY = b"post"


def documents(**limits: int) -> KernelCluster:
    config = replace(small(3), limits=Limits(**limits))
    cart, *others = config.tables
    return KernelCluster(3, replace(config, tables=(replace(cart, conflict_rule="crdt"), *others)))


def change(cluster: KernelCluster, at: str, change: Change, context: bytes | None = None) -> bytes:
    return done(cluster.put(at, KEY, packed(change), context))


def count(cluster: KernelCluster, at: str, amount: int = 1) -> None:
    change(cluster, at, Entry((), Kind.COUNTER, amount))


def counted(cluster: KernelCluster, at: str = "n1") -> int:
    entries = map(decode_shown, cluster.get(at, KEY, 3).payloads)
    return read(entries, (), Kind.COUNTER, bytes)  # type: ignore[no-any-return]


ONE = packed(Entry((), Kind.COUNTER, 1))


def tried_again(
    cluster: KernelCluster, at: str, operation: OperationId, payload: bytes = ONE
) -> Any:
    """The same count once more, by a client that does not know what became of it."""
    id = int.from_bytes(operation[-4:], "big") + 10_000
    cluster.hear(at, Put(PUT, id, 0, 0, CART, KEY, b"", None, payload, operation, 0, False, True))
    cluster.settle()
    return cluster.answers[id]


def test_counts_through_all_nodes_add_up_in_one_share_each() -> None:
    cluster = documents()
    for number in range(30):
        count(cluster, f"n{1 + number % 3}", number)
    assert counted(cluster) == sum(range(30))
    assert len(cluster.record("n2", KEY).values) == 3 * 2  # a share and the last increment


def test_a_retry_through_the_same_node_is_counted_once() -> None:
    cluster = documents()
    operation = cluster.operation()
    done(cluster.put("n1", KEY, packed(Entry((), Kind.COUNTER, 1)), None, operation))
    count(cluster, "n1")
    done(tried_again(cluster, "n1", operation))
    assert counted(cluster) == 2


@pytest.mark.parametrize("payload", [b"", b"no change", b"\x91"])
def test_a_retry_that_is_no_change_is_told_of_the_first_attempt(payload: bytes) -> None:
    cluster = documents()
    operation = cluster.operation()
    done(cluster.put("n1", KEY, ONE, None, operation))
    done(tried_again(cluster, "n1", operation, payload))
    done(tried_again(cluster, "n2", operation, payload))
    assert counted(cluster) == 1


def test_a_retry_where_nobody_knows_the_first_attempt_is_not_begun() -> None:
    """The first one sits with a node that is cut off. Another one that counted it as well would be
    right until they meet."""
    cluster = documents()
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    operation = cluster.operation()
    payload = packed(Entry((), Kind.COUNTER, 1))
    assert cluster.put("n1", KEY, payload, None, operation) is None
    refused = tried_again(cluster, "n2", operation)
    assert isinstance(refused, Failed)
    assert (refused.code, refused.unknown) == (Code.WRITE_TOO_OLD, True)
    cluster.release()
    assert cluster.outcome("n2", KEY, operation) == "applied"
    done(tried_again(cluster, "n2", operation))
    assert counted(cluster) == 1


def test_what_was_denied_is_never_counted() -> None:
    cluster = documents()
    count(cluster, "n1")
    operation = cluster.operation()
    assert cluster.outcome("n3", KEY, operation) == "not applied"
    late = cluster.put("n1", KEY, packed(Entry((), Kind.COUNTER, 1)), None, operation)
    assert isinstance(late, Failed)
    assert counted(cluster) == 1


def test_a_node_that_forgot_its_last_sum_counts_on_beside_it() -> None:
    """Killed before its own disk had it, after another had it: joined with the share that it
    remembers, what that sum held would be counted twice."""
    cluster = documents()
    count(cluster, "n1", 3)
    cluster.machines["n1"].disk_stopped = True  # type: ignore[index]
    done(cluster.put("n1", KEY, packed(Entry((), Kind.COUNTER, 4))))
    cluster.crash("n1")
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    cluster.start("n1")
    cluster.say("n2", "n1")
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    assert cluster.put("n1", KEY, packed(Entry((), Kind.COUNTER, 2))) is None
    cluster.release()
    assert counted(cluster) == 9


def test_many_crashes_leave_a_few_shares() -> None:
    """Each leaves one that may not be joined, until the gap above it is closed."""
    cluster = documents()
    for _ in range(12):
        count(cluster, "n1")
        count(cluster, "n1")
        assert len(cluster.record("n2", KEY).values) <= 2 * (1 + GAPS_MAX)
        cluster.crash("n1")
        cluster.start("n1")
        cluster.pass_ms(500)
    assert counted(cluster) == 24


def test_an_element_added_beside_its_removal_stays() -> None:
    cluster = documents()
    red = Entry(("tags",), Kind.SET, b"red")
    change(cluster, "n1", red)
    context = cluster.get("n1", KEY).context
    change(cluster, "n2", red)
    change(cluster, "n3", Removal(("tags",), Kind.SET, b"red"), context)
    entries = map(decode_shown, cluster.get("n1", KEY).payloads)
    assert plain(entries, (), bytes) == {"tags": {b"red"}}


def test_removed_elements_leave_nothing() -> None:
    cluster = documents()
    empty = 0
    for number in range(100):
        change(cluster, "n1", Entry(("tags",), Kind.SET, b"%d" % number))
        context = cluster.get("n2", KEY).context
        change(cluster, "n2", Removal(("tags",)), context)
        record = cluster.record("n3", KEY)
        assert not record.values
        empty = empty or len(record.operations)
    window = cluster.config.limits.operations_max
    assert len(record.operations) <= window


def test_a_removal_waits_for_a_node_that_lacks_what_its_author_saw() -> None:
    """It could not tell what the element that is to go had replaced."""
    cluster = documents()
    red = Entry((), Kind.SET, b"red")
    change(cluster, "n1", red)
    cluster.hold("n1", "n3")
    cluster.hold("n2", "n3")
    change(cluster, "n1", red)
    context = cluster.get("n1", KEY, r=1).context
    removal = packed(Removal((), Kind.SET, b"red"))
    refused = cluster.put("n3", KEY, removal, context)
    assert isinstance(refused, Failed)
    assert (refused.code, refused.unknown) == (Code.NOT_SERVING, False)
    cluster.release()
    cluster.pass_ms(200)
    done(cluster.put("n3", KEY, removal, context))
    assert all(not cluster.record(node, KEY).values for node in ("n1", "n2", "n3"))


def test_several_changes_are_one_also_when_two_nodes_have_begun_them() -> None:
    """The first attempt sits with a node that is cut off. Where both are known each entry is there
    once, and can be removed by itself."""
    cluster = documents()
    change(cluster, "n1", Entry(("tags",), Kind.SET, b"red"))
    context = cluster.get("n1", KEY).context
    for other in ("n2", "n3"):
        cluster.hold("n1", other)
    comes = [Entry(("tags",), Kind.SET, b"blue"), Entry(("name",), Kind.REGISTER, b"page")]
    payload = packed_as_one([Removal(("tags",)), *comes])
    operation = cluster.operation()
    assert cluster.put("n1", KEY, payload, context, operation) is None
    done(cluster.put("n2", KEY, payload, context, operation))
    cluster.release()
    cluster.pass_ms(500)
    shown = cluster.get("n3", KEY, 3)
    assert plain(map(decode_shown, shown.payloads), (), bytes) == {
        "tags": {b"blue"},
        "name": b"page",
    }
    change(cluster, "n3", Removal(("tags",)), shown.context)
    assert plain(map(decode_shown, cluster.get("n1", KEY, 3).payloads), (), bytes) == {
        "name": b"page"
    }
    assert cluster.outcome("n2", KEY, operation) == "applied"


def test_of_several_changes_all_are_refused_or_none() -> None:
    cluster = documents()
    count(cluster, "n1")
    payload = packed_as_one([Entry((), Kind.COUNTER, 5), Entry(("field",), Kind.FLAG, True)])
    refused = cluster.put("n1", KEY, payload)
    assert isinstance(refused, Failed)
    assert refused.code == Code.INVALID_REQUEST
    assert counted(cluster) == 1


def test_who_wrote_several_entries_has_seen_them_and_no_others() -> None:
    cluster = documents()
    change(cluster, "n1", Entry((), Kind.SET, b"red"))
    several = packed_as_one([Entry((), Kind.SET, b"blue"), Entry((), Kind.SET, b"grey")])
    context = done(cluster.put("n1", KEY, several))
    change(cluster, "n1", Removal(()), context)
    assert plain(map(decode_shown, cluster.get("n1", KEY).payloads), (), bytes) == {b"red"}


def test_what_is_no_change_is_refused() -> None:
    cluster = documents()
    count(cluster, "n1")
    for payload in (b"", b"bytes", packed(Entry(("field",), Kind.FLAG, True))):
        refused = cluster.put("n1", KEY, payload)
        assert isinstance(refused, Failed)
        assert refused.code == Code.INVALID_REQUEST
    assert counted(cluster) == 1


def test_a_change_of_a_large_document_travels_as_a_patch() -> None:
    """Who holds another record than the one before asks for all of it."""
    cluster = documents()
    for number in range(60):
        change(cluster, f"n{1 + number % 2}", Entry((), Kind.SET, b"%d" % number * 8))
    cluster.begin_put("n1", KEY, packed(Entry((), Kind.SET, b"small")))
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


def test_a_document_has_a_bound_that_removals_may_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(composing, "ENTRIES_MAX", 3)
    cluster = documents()
    for element in (b"a", b"b", b"c", b"c"):
        change(cluster, "n1", Entry((), Kind.SET, element))
    refused = cluster.put("n1", KEY, packed(Entry((), Kind.SET, b"d")))
    assert isinstance(refused, Failed)
    assert refused.code == Code.VALUE_TOO_LARGE
    change(cluster, "n1", Removal((), Kind.SET, b"a"), cluster.get("n1", KEY).context)
    change(cluster, "n1", Entry((), Kind.SET, b"d"))


def test_what_has_grown_too_large_by_merging_can_be_made_smaller() -> None:
    """One element after the other."""
    cluster = documents(value_bytes_max=20 << 10, record_bytes_max=84 << 10)
    cluster.hold("n1", "n2")
    cluster.hold("n2", "n1")
    for node, elements in (("n1", b"abcd"), ("n2", b"efgh")):
        for element in elements:
            entry = Entry((), Kind.SET, bytes([element]) * 19_000)
            done(cluster.put(node, KEY, packed(entry), w=1))
    cluster.release()
    cluster.pass_ms(500)
    assert len(cluster.record("n1", KEY).values) == 8
    change(cluster, "n1", Removal((), Kind.SET, b"a" * 19_000), cluster.get("n1", KEY).context)
    assert len(cluster.record("n1", KEY).values) == 7


def test_who_has_read_the_largest_document_can_remove_from_it() -> None:
    operations = [operation_id(number, 1, number) for number in range(1, ENTRIES_MAX + 1)]
    history = History({Actor(f"node-{i}/0123456789"): 1 << 40 for i in range(9)}, {})
    context = encode_context(ItemKey(b""), CausalContext(history, 1 << 60, tuple(operations)))
    assert len(context) < CONTEXT_BYTES_MAX
