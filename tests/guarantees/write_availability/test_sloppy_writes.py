"""P2: a sloppy write succeeds on any W nodes with free space, and its hints reach the owners."""

from dataclasses import replace
from itertools import combinations

import pytest
from clusters.disk_cluster import CART, SESSION, DiskCluster, done, gaps_in, small

from dynamo.coordination.peers import SILENT_AFTER_MS
from dynamo.coordination.writes.follow_up import GAPS_MAX
from dynamo.errors import Code
from dynamo.messages.kv import GET, HINT_PUT, Failed, Get, HintPut, PutResponse
from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.types import NodeId, Stamp
from dynamo.records.codec import encode_record
from dynamo.records.record import Record, Value

KEY = b"cart of alice"
OLD, NEW = b"old", b"new"


def start_cluster(*, hints_bytes_max: int = 1 << 20, sloppy: bool = True) -> DiskCluster:
    """Five nodes, N/R/W 3/2/2; the session table is strict."""
    config = small(5)
    nodes = tuple(
        replace(node, limits=replace(node.limits, hints_bytes_max=hints_bytes_max))
        for node in config.nodes
    )
    tables = tuple(replace(table, sloppy=sloppy and table.id != SESSION) for table in config.tables)
    return DiskCluster(5, replace(config, nodes=nodes, tables=tables))


def roles(cluster: DiskCluster, key: bytes = KEY) -> tuple[list[NodeId], list[NodeId]]:
    """Return a key's owners and fallback nodes."""
    order = cluster.ring.owners[cluster.place(key)[0]]
    return list(order[:3]), list(order[3:])


def hints(cluster: DiskCluster) -> dict[str, dict[str, int]]:
    """Return hint counts by holder and intended owner."""
    kept = {
        name: machine.kernel.status()["hints"]
        for name, machine in cluster.machines.items()
        if machine.kernel is not None
    }
    return {name: of for name, of in kept.items() if of}


def heal(cluster: DiskCluster, *nodes: NodeId) -> None:
    """Restart the nodes and wait for hinted handoff."""
    for node in nodes:
        cluster.start(node)
    cluster.pass_ms(3000)


def assert_owners_store(cluster: DiskCluster, key: bytes, *values: bytes) -> None:
    for owner in roles(cluster, key)[0]:
        held = [value.payload or b"" for value in cluster.record(owner, key).values]
        assert sorted(held) == sorted(values), owner


@pytest.mark.slow
@pytest.mark.parametrize("lost", [(1,), (2,), (1, 2)])
def test_write_reaches_failed_owners_after_they_restart(
    lost: tuple[int, ...],
) -> None:
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    context = done(cluster.put(owners[0], KEY, OLD))
    down = [owners[i] for i in lost]
    for node in down:
        cluster.crash(node)
    done(cluster.put(owners[0], KEY, NEW, context))
    assert hints(cluster) == {
        fallback: {node: 1} for node, fallback in zip(down, fallbacks, strict=False)
    }
    heal(cluster, *down)
    assert hints(cluster) == {}
    assert_owners_store(cluster, KEY, NEW)


@pytest.mark.slow
def test_any_two_of_five_nodes_may_fail() -> None:
    for pair in combinations(range(5), 2):
        cluster = start_cluster()
        names = list(cluster.machines)
        for number in pair:
            cluster.crash(names[number])
        up = [name for name in names if cluster.machines[name].kernel is not None]
        for number in range(12):
            key = b"key %d" % number
            at = next(node for node in roles(cluster, key)[0] if node in up)
            done(cluster.put(at, key, b"%d" % number))
        heal(cluster, *(names[number] for number in pair))
        assert hints(cluster) == {}
        for number in range(12):
            assert_owners_store(cluster, b"key %d" % number, b"%d" % number)


def test_strict_table_uses_no_fallback_nodes() -> None:
    cluster = start_cluster()
    owners = list(cluster.ring.owners[cluster.place(KEY, SESSION)[0]][:3])
    cluster.crash(owners[1])
    cluster.crash(owners[2])
    refused = cluster.put(owners[0], KEY, NEW, table=SESSION)
    assert isinstance(refused, Failed)
    assert not refused.unknown
    assert cluster.sent["HintPut"] == 0


@pytest.mark.slow
def test_strict_request_overrides_a_sloppy_table() -> None:
    cluster = start_cluster()
    owners, _ = roles(cluster)
    context = done(cluster.put(owners[0], KEY, OLD))
    cluster.crash(owners[1])
    cluster.crash(owners[2])
    refused = cluster.put(owners[0], KEY, NEW, context, strict=True)
    assert isinstance(refused, Failed)
    assert (refused.unknown, refused.needed, refused.got) == (False, 2, 0)
    assert cluster.sent["HintPut"] == 0
    done(cluster.put(owners[0], KEY, NEW, context))
    assert cluster.values(owners[0], KEY) == [NEW], "a fallback's hint counts"
    cluster.feed_message(owners[0], Get(GET, 900, 0, 0, CART, KEY, b"", 2, True))
    cluster.pass_ms(2000)
    read = cluster.answers[900]
    assert isinstance(read, Failed)
    assert Code(read.code) is Code.QUORUM_NOT_REACHED
    heal(cluster, *owners[1:])
    assert_owners_store(cluster, KEY, NEW)


def test_strict_write_does_not_fall_back_in_flight() -> None:
    cluster = start_cluster()
    owners, _ = roles(cluster)
    id = cluster.begin_put(owners[0], KEY, NEW, strict=True)
    cluster.crash(owners[1])
    cluster.crash(owners[2])
    cluster.pass_ms(2000)
    failed = cluster.answers[id]
    assert isinstance(failed, Failed)
    assert failed.unknown, "the coordinator has a copy"
    assert cluster.sent["HintPut"] == 0


@pytest.mark.slow
def test_healthy_cluster_creates_no_hints() -> None:
    cluster = start_cluster()
    for number in range(20):
        key = b"%d" % number
        done(cluster.put(roles(cluster, key)[0][0], key, OLD))
    cluster.pass_ms(2000)
    assert cluster.sent["HintPut"] == 0


def test_write_falls_back_when_a_link_breaks_in_flight() -> None:
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    cluster.hold(owners[0], owners[1])
    cluster.hold(owners[0], owners[2])
    put = cluster.begin_put(owners[0], KEY, NEW, settle=True)
    assert put not in cluster.answers
    cluster.crash(owners[1])
    cluster.settle()
    assert isinstance(cluster.answers[put], PutResponse), "the fallback completes the quorum"
    assert hints(cluster) == {fallbacks[0]: {owners[1]: 1}}


@pytest.mark.slow
def test_write_falls_back_from_an_unresponsive_owner() -> None:
    """The link stays open. Only the first write waits to detect the failure."""
    cluster = start_cluster()
    owners, _ = roles(cluster)
    for owner in owners[1:]:
        cluster.hold(owners[0], owner)
        cluster.hold(owner, owners[0])
    put = cluster.begin_put(owners[0], KEY, NEW, settle=True)
    cluster.pass_ms(SILENT_AFTER_MS + 250)
    assert isinstance(cluster.answers[put], PutResponse)
    assert cluster.sent["HintPut"] == 2
    cluster.pass_ms(500)
    second = cluster.begin_put(owners[0], KEY, OLD, settle=True)
    assert isinstance(cluster.answers[second], PutResponse), "the owners are already suspected"
    cluster.release()
    cluster.pass_ms(6000)
    assert hints(cluster) == {}
    assert_owners_store(cluster, KEY, NEW, OLD)


@pytest.mark.slow
def test_write_skips_an_unresponsive_fallback() -> None:
    """Two responsive nodes suffice even though no link is closed."""
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    stopped = (*owners[1:], fallbacks[0])
    for node in stopped:
        cluster.hold(owners[0], node)
    put = cluster.begin_put(owners[0], KEY, NEW, settle=True)
    cluster.pass_ms(3 * SILENT_AFTER_MS)
    assert isinstance(cluster.answers[put], PutResponse)
    cluster.release()
    cluster.pass_ms(6000)
    assert hints(cluster) == {}
    assert_owners_store(cluster, KEY, NEW)


@pytest.mark.slow
def test_write_falls_back_from_a_full_owner(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    engine = cluster.machines[owners[1]].engine
    monkeypatch.setattr(engine._log, "disk_full", True)
    done(cluster.put(owners[0], KEY, NEW, w=3))
    assert hints(cluster) == {fallbacks[0]: {owners[1]: 1}}
    monkeypatch.undo()
    cluster.pass_ms(2000)
    assert_owners_store(cluster, KEY, NEW)


def test_write_skips_a_full_fallback() -> None:
    cluster = start_cluster(hints_bytes_max=10)
    owners, fallbacks = roles(cluster)
    cluster.machines[fallbacks[1]].kernel.hints._bytes_max = 1 << 20  # type: ignore[union-attr]
    cluster.crash(owners[2])
    done(cluster.put(owners[0], KEY, NEW, w=3))
    assert hints(cluster) == {fallbacks[1]: {owners[2]: 1}}
    assert cluster.machines[fallbacks[0]].metrics.hints_refused == 1


def test_rejected_hint_does_not_fail_a_write_with_a_quorum() -> None:
    cluster = start_cluster(hints_bytes_max=10)
    owners, _ = roles(cluster)
    cluster.crash(owners[2])
    done(cluster.put(owners[0], KEY, NEW))
    assert hints(cluster) == {}
    failed = cluster.put(owners[0], KEY, OLD, w=3)
    assert isinstance(failed, Failed)
    assert failed.unknown, "two nodes have a copy"
    assert "hints full" in {cause for _, cause in failed.causes}


def test_owner_and_its_fallback_count_as_one_copy() -> None:
    """Otherwise delivering the hint would leave the write on fewer than W disks."""
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    slow = cluster.machines[owners[1]]
    slow.disk_stopped = True
    cluster.hold(owners[0], owners[2])
    for fallback in fallbacks:
        cluster.machines[fallback].disk_stopped = True
    put = cluster.begin_put(owners[0], KEY, NEW, w=3, settle=True)
    cluster.pass_ms(SILENT_AFTER_MS + 250)
    for name in (owners[1], fallbacks[0]):
        cluster.machines[name].disk_stopped = False
    cluster.settle()
    assert put not in cluster.answers, "two slots of three"
    cluster.machines[fallbacks[1]].disk_stopped = False
    cluster.settle()
    assert isinstance(cluster.answers[put], PutResponse)


def test_hint_is_sent_only_after_the_coordinators_sync() -> None:
    cluster = start_cluster()
    owners, _ = roles(cluster)
    cluster.crash(owners[2])
    cluster.machines[owners[0]].disk_stopped = True
    cluster.begin_put(owners[0], KEY, NEW, settle=True)
    assert cluster.sent["HintPut"] == 0
    cluster.machines[owners[0]].disk_stopped = False
    cluster.settle()
    assert cluster.sent["HintPut"] == 1


def test_write_fails_when_the_last_unused_fallback_dies() -> None:
    """The write must fail as soon as W is unreachable, without waiting for its deadline."""
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    for node in (*owners[1:], fallbacks[0]):
        cluster.crash(node)
    cluster.machines[owners[0]].disk_stopped = True
    put = cluster.begin_put(owners[0], KEY, NEW, settle=True)
    assert put not in cluster.answers
    cluster.crash(fallbacks[1])
    cluster.settle()
    failed = cluster.answers[put]
    assert isinstance(failed, Failed)
    assert failed.unknown


def test_read_includes_hints() -> None:
    cluster = start_cluster()
    owners, _ = roles(cluster)
    for node in owners[1:]:
        cluster.crash(node)
    done(cluster.put(owners[0], KEY, NEW))
    assert cluster.values(owners[0], KEY) == [NEW]
    assert cluster.values(owners[0], KEY, r=3) == [NEW]


def test_fallback_without_a_hint_does_not_count_toward_r() -> None:
    cluster = start_cluster()
    owners, _ = roles(cluster)
    done(cluster.put(owners[0], KEY, OLD))
    for node in owners[1:]:
        cluster.crash(node)
    with pytest.raises(AssertionError, match="not an owner, and no hint"):
        cluster.get(owners[0], KEY)


@pytest.fixture
def two_owners_down() -> tuple[DiskCluster, list[NodeId], list[NodeId]]:
    """Return the cluster, the owners and the fallback nodes."""
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    for node in owners[1:]:
        cluster.crash(node)
    return cluster, owners, fallbacks


@pytest.mark.slow
def test_the_outcome_of_a_write_counts_hints(
    two_owners_down: tuple[DiskCluster, list[NodeId], list[NodeId]],
) -> None:
    cluster, owners, _ = two_owners_down
    operation = cluster.operation()
    done(cluster.put(owners[0], KEY, NEW, operation=operation))
    cluster.lose_disk(owners[0])
    cluster.start(owners[1])
    cluster.crash(owners[1])
    heal(cluster, *owners)
    assert cluster.outcome(owners[1], KEY, operation) == "applied"
    assert_owners_store(cluster, KEY, NEW)


def test_not_applied_requires_a_response_from_every_fallback() -> None:
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    cluster.crash(fallbacks[1])
    never = cluster.operation()
    assert cluster.outcome(owners[0], KEY, never) == "unknown"
    cluster.start(fallbacks[1])
    assert cluster.outcome(owners[0], KEY, never) == "not applied"


@pytest.mark.slow
def test_hints_survive_a_crash_of_their_holder() -> None:
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    cluster.crash(owners[2])
    done(cluster.put(owners[0], KEY, NEW))
    cluster.crash(fallbacks[0])
    cluster.start(fallbacks[0])
    assert hints(cluster) == {fallbacks[0]: {owners[2]: 1}}
    heal(cluster, owners[2])
    assert_owners_store(cluster, KEY, NEW)


@pytest.mark.slow
def test_a_hint_is_kept_until_its_owner_has_it_durably() -> None:
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    cluster.crash(owners[2])
    done(cluster.put(owners[0], KEY, NEW))
    cluster.machines[owners[2]].disk_stopped = True
    cluster.start(owners[2])
    cluster.machines[owners[2]].disk_stopped = True
    cluster.pass_ms(1000)
    assert hints(cluster) == {fallbacks[0]: {owners[2]: 1}}
    cluster.crash(owners[2])
    heal(cluster, owners[2])
    assert hints(cluster) == {}
    assert_owners_store(cluster, KEY, NEW)


def test_clients_cannot_send_hints() -> None:
    cluster = start_cluster()
    owners, fallbacks = roles(cluster)
    cluster.crash(owners[2])
    cluster.hold(owners[0], fallbacks[0])
    cluster.begin_put(owners[0], KEY, NEW, settle=True)
    (hint,) = [message for _, _, message in cluster.wires if isinstance(message, HintPut)]
    with pytest.raises(AssertionError, match="not allowed on this connection"):
        cluster.feed_message(fallbacks[1], hint)
    assert cluster.place(KEY, CART)[1] == hint.key


@pytest.mark.slow
def test_history_gap_stays_open_while_a_hint_falls_in_it() -> None:
    """The coordinator lost a replicated write in a crash; only a hint still has it."""
    cluster = start_cluster()
    (first, second, third), (fallback, _) = roles(cluster)
    cluster.stop(third)
    for number in range(4):
        context = done(cluster.put(first, KEY, b"%d" % number, cluster.get(second, KEY).context))
        cluster.crash(first)
        cluster.start(first)
    cluster.start(third)
    cluster.pass_ms(3000)
    record = cluster.record(first, KEY)
    ((actor, gaps),) = record.history.gaps.items()
    lost = Value(actor, gaps[-1][0], Stamp(1), cluster.operation(), b"acknowledged")
    hinted = encode_record(Record(History({actor: lost.counter}, NO_GAPS), 0, {}, (lost,)))
    hint = HintPut(HINT_PUT, 8, cluster.place(KEY)[1], hinted, b"", second)
    cluster.feed_message(fallback, hint, first)
    context = done(cluster.put(first, KEY, b"new", context))
    assert gaps_in(context) >= GAPS_MAX
    assert cluster.record(first, KEY).history.gaps, "a hint holds a dot in the gap"
    cluster.pass_ms(3000)
    assert cluster.values(third, KEY, r=3) == [b"acknowledged", b"new"]
    context = done(cluster.put(first, KEY, b"merged", cluster.get(first, KEY).context))
    assert not cluster.record(first, KEY).history.gaps, "replicas agree and no hint is left"
