"""Validation and record building at the coordinator."""

from dataclasses import replace

import pytest
from clusters.disk_cluster import CART, CATALOG, WALL_MS, DiskCluster, done

from dynamo.config import PRESETS, builtin
from dynamo.errors import Code, Failure
from dynamo.messages.kv import PUT, Failed, Put, PutResponse, failure_of
from dynamo.model.types import OperationId, TableId
from dynamo.records.codec import encode_context, parse_context
from dynamo.records.record import operation_id

KEY = b"alice"


def refused(answer: object) -> Failure:
    assert isinstance(answer, Failed), answer
    return failure_of(answer)


def small() -> DiskCluster:
    """A cluster of tight limits: 100 bytes of value, 3 siblings."""
    config = replace(builtin(3), partitions=16, timing=PRESETS["test"])
    cart = replace(config.tables[0], value_bytes_max=100, siblings_max=3)
    return DiskCluster(3, replace(config, tables=(cart, *config.tables[1:])))


def sent(cluster: DiskCluster, **changes: object) -> Failure:
    fields: dict[str, object] = {
        "kind": PUT,
        "id": 999,
        "deadline_ms": 0,
        "epoch": 0,
        "table": CART,
        "key": KEY,
        "sort_key": b"",
        "context": None,
        "payload": b"v",
        "operation": cluster.operation(),
        "w": 0,
    }
    cluster.feed_message("n1", Put(**{**fields, **changes}))  # type: ignore[arg-type]
    cluster.settle()
    return refused(cluster.answers[999])


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"table": TableId(9)}, Code.UNKNOWN_TABLE),
        ({"key": b""}, Code.KEY_TOO_LARGE),
        ({"key": b"k" * 1025}, Code.KEY_TOO_LARGE),
        ({"sort_key": b"k" * 1025}, Code.KEY_TOO_LARGE),
        ({"payload": b"v" * 101}, Code.VALUE_TOO_LARGE),
        ({"w": 4}, Code.INVALID_QUORUM),
        ({"w": -1}, Code.INVALID_QUORUM),
        ({"operation": OperationId(b"short")}, Code.INVALID_REQUEST),
        ({"operation": operation_id(WALL_MS + 60_000 << 16, 1, 1)}, Code.NOT_SERVING),
        ({"context": b"garbage"}, Code.INVALID_CONTEXT),
        ({"epoch": 2}, Code.WRONG_RING),
    ],
    ids=lambda value: value.name if isinstance(value, Code) else "-".join(value),
)
def test_invalid_request_changes_nothing(changes: dict[str, object], code: Code) -> None:
    cluster = small()
    failure = sent(cluster, **changes)
    assert failure.code == code
    assert not failure.unknown
    assert failure.sentence()
    assert all(not cluster.record(name, KEY).history.vector for name in ("n1", "n2", "n3"))


def test_one_sibling_too_many_is_refused_but_a_merge_and_a_delete_are_not() -> None:
    cluster = small()
    contexts = [done(cluster.put("n1", KEY, b"%d" % number)) for number in range(3)]
    assert refused(cluster.put("n1", KEY, b"3")).code == Code.TOO_MANY_SIBLINGS
    done(cluster.put("n1", KEY, b"0 again", contexts[0]))
    done(cluster.put("n1", KEY, None, contexts[1]))
    assert cluster.values("n1", KEY) == [b"0 again", b"2"]
    done(cluster.put("n1", KEY, b"3"))


@pytest.mark.compiled
@pytest.mark.slow
def test_oversized_record_accepts_only_deletes() -> None:
    config = replace(builtin(3), partitions=16, timing=PRESETS["test"])
    limits = replace(config.limits, value_bytes_max=1 << 10, record_bytes_max=66 << 10)
    cluster = DiskCluster(3, replace(config, limits=limits))
    contexts = []
    while isinstance(answer := cluster.put("n1", KEY, b"v" * 1000), PutResponse):
        contexts.append(answer.context)
        assert len(contexts) < 66, "66 KiB cannot hold more"
    assert refused(answer).code == Code.VALUE_TOO_LARGE
    done(cluster.put("n1", KEY, None, contexts[0]))


def test_a_context_of_another_table_is_refused() -> None:
    cluster = DiskCluster()
    context = done(cluster.put("n1", KEY, b"v", table=CATALOG))
    assert refused(cluster.put("n1", KEY, b"v", context)).code == Code.INVALID_CONTEXT


def test_a_context_of_another_key_is_refused() -> None:
    """It would replace values that the writer never saw."""
    cluster = DiskCluster()
    context = done(cluster.put("n1", KEY, b"v"))
    done(cluster.put("n1", b"bob", b"unseen"))
    assert refused(cluster.put("n1", b"bob", b"w", context)).code == Code.INVALID_CONTEXT


def test_a_context_that_covers_what_this_node_never_issued_is_refused() -> None:
    cluster = DiskCluster()
    seen = parse_context(done(cluster.put("n1", KEY, b"v")))
    (actor, counter), *_ = seen.history.vector.items()
    forged = seen.history._replace(vector={actor: counter + 5})
    context = encode_context(cluster.place(KEY)[1], seen._replace(history=forged))
    assert refused(cluster.put("n1", KEY, b"v", context)).code == Code.INVALID_CONTEXT


def test_retry_replicates_the_existing_record() -> None:
    cluster = DiskCluster()
    operation = cluster.operation()
    done(cluster.put("n1", KEY, b"once", None, operation))
    before = cluster.record("n2", KEY)
    done(cluster.put("n1", KEY, b"once", None, operation))
    assert cluster.record("n2", KEY) == before


def test_retry_below_the_watermark_is_refused() -> None:
    cluster = DiskCluster()
    ancient = cluster.operation()
    context = None
    for number in range(100):
        cluster.now_ms += 5
        context = done(cluster.put("n1", KEY, b"%d" % number, context))
    failure = refused(cluster.put("n1", KEY, b"ancient", None, ancient))
    assert failure.code == Code.WRITE_TOO_OLD
    assert not failure.unknown
    assert cluster.values("n1", KEY, r=3) == [b"99"]


def test_unreachable_quorum_fails_before_writing() -> None:
    cluster = DiskCluster()
    cluster.crash("n2")
    cluster.crash("n3")
    failure = refused(cluster.put("n1", KEY, b"v"))
    assert failure.code == Code.QUORUM_NOT_REACHED
    assert (failure.needed, failure.got, failure.asked, failure.unknown) == (2, 0, 1, False)
    assert {node for node, _ in failure.causes} == {"n2", "n3"}
    assert not cluster.record("n1", KEY).values
    done(cluster.put("n1", KEY, b"v", w=1))


def test_the_stamp_is_above_all_that_the_write_replaces() -> None:
    cluster = DiskCluster()
    first = cluster.put("n1", KEY, b"ahead", None, cluster.operation(ahead_ms=400))
    second = cluster.put("n2", KEY, b"behind", done(first))
    assert second.stamp > first.stamp


@pytest.mark.parametrize(("ticks", "session"), [(-1, 9), (0, 4), (0, 6), (1, 1)])
def test_lww_put_without_a_context_wins_only_with_a_later_id(ticks: int, session: int) -> None:
    cluster, stamp = small(), WALL_MS << 16
    first, second = operation_id(stamp, 5, 1), operation_id(stamp + ticks, session, 1)
    done(cluster.put("n1", KEY, b"first", operation=first, table=CATALOG))
    done(cluster.put("n1", KEY, b"second", operation=second, table=CATALOG))
    winner = b"second" if second > first else b"first"
    assert cluster.values("n2", KEY, table=CATALOG) == [winner]


def test_dropping_finished_timers_keeps_the_timeout_of_an_open_put() -> None:
    cluster = small()
    done(cluster.put("n1", KEY, b"finished"))
    cluster.pass_ms(20)
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    id = cluster.begin_put("n1", b"bob", b"open", settle=True)
    cluster.kernel("n1").drop_finished_timers()
    cluster.pass_ms(cluster.config.timing.request_timeout_ms + 20)
    assert refused(cluster.answers[id]).code is Code.DEADLINE_EXCEEDED
