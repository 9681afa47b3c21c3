"""A strong table keeps its values while its N changes, and system tables follow the cluster."""

from itertools import combinations

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, N4, N5, MembershipCluster

from dynamo.membership.reconfiguration import change, manager
from dynamo.membership.reconfiguration.system_replication import HOLD_MS
from dynamo.membership.topology import Topology
from dynamo.messages.kv import REPLICA_PAGE
from dynamo.messages.query import QUERY_KEYS, QUERY_RESPONSE, QueryKeys
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, STRONG_RESPONSE, StrongGet, StrongPut
from dynamo.model.cursor_progress import (
    CursorProblem,
    MemberChanges,
    TableOwnership,
    advance_cursor,
)
from dynamo.model.cursors import Cursor
from dynamo.model.keys import is_register_key, item_of_register, table_bounds, table_of_key
from dynamo.model.system_tables import CATALOG, LOG, SHARED, TOKENS
from dynamo.model.types import ItemKey
from dynamo.ports import DISK_FULL
from dynamo.repair.handoff import transfers

pytestmark = pytest.mark.slow


def command(cluster, action, name, **options):
    response = cluster.admin(N1, f"{action} table", name, *([] if action == "drop" else [options]))
    return response.text if response.verdict == "refused" else response.verdict


def create(cluster, name, n, rule="strong"):
    assert command(cluster, "create", name, n=n, conflict_rule=rule) == "won"
    return schema(cluster).table(name).id


def schema(cluster):
    return cluster.cores[N1].topology.schema


def sizes(cluster, *names):
    return {schema(cluster).table(name).n for name in names}


def settle(cluster):
    for _ in range(200):
        cluster.pass_ms(100)
        if not (cluster.cores[N1].topology.is_joint or schema(cluster).before):
            return
    raise AssertionError(f"not settled: {cluster.cores[N1].reconfiguration.status(0)}")


def put(cluster, node, table, key, value):
    base = cluster.put_message(key, value)
    message = StrongPut(STRONG_PUT, base.id, 0, 0, table, key, b"", -1, value, base.operation)
    assert cluster.ask(node, message).kind == STRONG_RESPONSE


def get(cluster, node, table, key):
    response = cluster.ask(node, StrongGet(STRONG_GET, cluster.next_id(), 0, 0, table, key, b""))
    assert response.kind == STRONG_RESPONSE, response
    return response.payload


def count_registers(cluster, table):
    return sum(
        is_register_key(key) and table_of_key(item_of_register(key)) == table
        for store in cluster.stores.values()
        for key, _ in store.scan(ItemKey(b""), ItemKey(b"\xff" * 9), 1 << 20)
    )


def owners_of(cluster, table, key):
    state = cluster.cores[N1].kernel.state
    return state.ring.owners[state.place(table, key, b"")[0]]


def filled(nodes, n):
    cluster = MembershipCluster(nodes, partitions=32)
    table = create(cluster, "stock", n)
    for key in KEYS:
        put(cluster, N1, table, key, key)
    return cluster, table


@pytest.mark.rotating
@pytest.mark.parametrize(("before", "after"), [(1, 3), (1, 2), (2, 3), (3, 5), (5, 3), (3, 1)])
def test_each_new_owner_has_every_item_and_no_other_node_does(before, after):
    cluster, table = filled(5, before)
    assert command(cluster, "alter", "stock", n=after) == "won"
    put(cluster, N2, table, b"during", b"the change")
    settle(cluster)
    cluster.pass_ms(1000)
    assert sizes(cluster, "stock") == {after}
    assert count_registers(cluster, table) == after * (len(KEYS) + 1)
    assert [get(cluster, N3, table, key) for key in KEYS] == KEYS
    assert get(cluster, N4, table, b"during") == b"the change"
    topology = cluster.cores[N1].topology
    assert Topology.decoded(topology.encoded()) == topology


def test_items_survive_a_lost_disk_once_n_was_raised():
    cluster, table = filled(3, 1)
    command(cluster, "alter", "stock", n=3)
    settle(cluster)
    cluster.lose_disk(N2)
    cluster.pass_ms(3000)
    cluster.stop(N3)
    assert [get(cluster, N2, table, key) for key in KEYS] == KEYS


def read_after_the_remaining_owners_missed_a_write():
    cluster, table = filled(5, 5)
    first, second, *others = owners_of(cluster, table, KEYS[0])
    cluster.partition_network(first, second)
    put(cluster, others[0], table, KEYS[0], b"newer")
    cluster.partition_network()
    command(cluster, "alter", "stock", n=3)
    settle(cluster)
    cluster.partition_network(first, second)
    return get(cluster, first, table, KEYS[0])


def test_remaining_owners_copy_too(monkeypatch):
    assert read_after_the_remaining_owners_missed_a_write() == b"newer"
    for module in change, transfers:
        monkeypatch.setattr(module, "must_copy", lambda node, old, new, *_: node in {*new} - {*old})
    assert read_after_the_remaining_owners_missed_a_write() == KEYS[0]


def test_a_write_during_the_change_needs_both_majorities():
    cluster, table = filled(3, 1)
    command(cluster, "alter", "stock", n=3)
    first, *others = owners_of(cluster, table, KEYS[0])
    cluster.partition_network(first)
    for node in first, others[0]:
        message = StrongGet(STRONG_GET, cluster.next_id(), 0, 0, table, KEYS[0], b"")
        assert cluster.ask(node, message).kind != STRONG_RESPONSE


@pytest.mark.parametrize(("before", "after"), [(1, 3), (2, 3), (3, 5), (5, 2)])
def test_a_query_during_the_change_waits_for_both_majorities(before, after):
    cluster, table = filled(5, before)
    command(cluster, "alter", "stock", n=after)
    state = cluster.cores[N1].kernel.state
    partition, config = state.place(table, KEYS[0], b"")[0], state.tables[table]
    owners = state.owners(partition, config)
    for asked in combinations(owners, state.quorum(partition, config, config.r).needed):
        assert all(2 * len({*asked} & {*owners[:n]}) > n for n in (before, after))
    bounds = table_bounds(partition, table)
    query = QueryKeys(QUERY_KEYS, cluster.next_id(), 0, 0, *bounds, False, 9)
    assert cluster.ask(N1, query).kind == QUERY_RESPONSE


def test_only_the_resized_table_is_copied():
    cluster, table = filled(3, 1)
    other = create(cluster, "other", 1)
    for key in KEYS:
        put(cluster, N1, other, key, key)
        cluster.put_ok(N1, key, key)
    sent, receive = [], cluster.receive

    def record(envelope):
        if envelope.message[0] == REPLICA_PAGE:
            sent.extend(key for key, _ in envelope.message[2])
        return receive(envelope)

    cluster.receive = record
    command(cluster, "alter", "stock", n=3)
    settle(cluster)
    assert [table_of_key(item_of_register(key)) for key in sent] == [table] * 2 * len(KEYS)


@pytest.mark.parametrize("way", ["cancel", "alter", "force"])
def test_a_change_that_a_dead_node_blocks_can_be_undone(way):
    cluster, table = filled(5, 3)
    cluster.stop(N5)
    command(cluster, "alter", "stock", n=5)
    cluster.pass_ms(1000)
    status = cluster.cores[N1].reconfiguration.status(0)
    assert status["change"]["what"] == "N of stock from 3 to 5"
    assert any("n5" in reason for reason in status["tables_wait_for"])
    assert "N of stock from 3 to 5" in cluster.admin(N1, "leave", N5).text
    if way == "alter":
        assert command(cluster, "alter", "stock", n=3) == "won"
    else:
        assert cluster.admin(N1, way, *([N5] if way == "force" else [])).verdict == "won"
    settle(cluster)
    assert sizes(cluster, "stock") == {3}
    assert [get(cluster, N2, table, key) for key in KEYS] == KEYS


def test_table_commands_work_during_the_change_and_keep_its_progress():
    cluster, _ = filled(5, 3)
    cluster.stop(N5)
    command(cluster, "alter", "stock", n=5)
    cluster.pass_ms(2000)
    copied = cluster.cores[N2].kernel.status()["transfers"]["copied"]
    create(cluster, "later", 3)
    assert cluster.cores[N2].kernel.status()["transfers"]["copied"] >= copied > 0
    assert command(cluster, "drop", "stock") == "won"
    assert not cluster.cores[N1].topology.is_joint


def with_transactional_table(nodes):
    cluster = MembershipCluster(nodes, partitions=32)
    for name in SHARED:
        create(cluster, name, 1, "lww" if name in (LOG, TOKENS) else "strong")
    create(cluster, "tx.orders", 1)
    create(cluster, "tx-index.orders", 1, "lww")
    for key in KEYS:
        put(cluster, N1, schema(cluster).table(CATALOG).id, key, key)
    return cluster


def grow(cluster, *nodes):
    for node in nodes:
        cluster.add(node)
        assert cluster.join(N1, node).verdict == "won"
        while cluster.cores[N1].topology.is_changing_ring:
            cluster.pass_ms(50)


def read_catalog(cluster, node):
    return [get(cluster, node, schema(cluster).table(CATALOG).id, key) for key in KEYS]


def test_system_tables_are_created_as_wide_as_the_cluster_allows():
    cluster = with_transactional_table(5)
    assert sizes(cluster, *SHARED) == {3}
    assert "needs N=3 or more" in command(cluster, "alter", CATALOG, n=1)


def test_a_join_that_has_interrupted_the_growth_of_the_catalog_delays_no_table():
    cluster = with_transactional_table(1)
    grow(cluster, N2)
    cluster.add(N3)
    assert cluster.join(N1, N3).verdict == "won"
    assert sizes(cluster, CATALOG) == {1}
    assert command(cluster, "create", "tx.early", conflict_rule="strong") == "won"
    cluster.pass_ms(3000)
    settle(cluster)
    assert sizes(cluster, *SHARED) == {3}


def test_system_tables_grow_with_the_cluster_and_yield_to_the_next_join():
    cluster = with_transactional_table(1)
    grow(cluster, N2)
    cluster.pass_ms(100)
    assert cluster.cores[N1].topology.is_resizing
    grow(cluster, N3)
    assert command(cluster, "create", "tx.early", conflict_rule="strong") == "busy"
    settle(cluster)
    assert sizes(cluster, *SHARED) == {3}
    assert {(t.r, t.w) for t in schema(cluster).tables if t.name in SHARED} == {(2, 2)}
    assert command(cluster, "create", "tx.early", conflict_rule="strong") == "won"
    cluster.lose_disk(N2, cluster.cores[N1].topology)
    cluster.pass_ms(3000)
    assert read_catalog(cluster, N2) == KEYS


def test_system_tables_grow_although_the_first_node_is_full():
    """A stalled resize would keep it from releasing the data that it has handed over."""
    cluster = with_transactional_table(1)
    cluster.stores[N1].refusal = lambda: DISK_FULL
    grow(cluster, N2)
    cluster.pass_ms(3000)
    assert not cluster.cores[N1].topology.is_joint
    assert sizes(cluster, CATALOG) == {2}
    assert count_registers(cluster, schema(cluster).table(CATALOG).id) == 2 * len(KEYS)


def test_system_tables_of_an_upgraded_cluster_grow_by_themselves(monkeypatch):
    cluster = with_transactional_table(1)
    with monkeypatch.context() as patch:
        patch.setattr(manager.ReconfigurationManager, "_may_resize", lambda _: False)
        grow(cluster, N2, N3)
        cluster.pass_ms(2000)
        assert sizes(cluster, *SHARED) == {1}
    cluster.pass_ms(500)
    settle(cluster)
    assert sizes(cluster, *SHARED) == {3}


def test_indexes_and_system_tables_follow_a_transactional_table():
    cluster = with_transactional_table(5)
    assert command(cluster, "alter", "tx.orders", n=5) == "won"
    settle(cluster)
    assert sizes(cluster, "tx.orders", "tx-index.orders", *SHARED) == {5}
    assert command(cluster, "alter", "tx.orders", n=3) == "won"
    settle(cluster)
    assert sizes(cluster, "tx.orders", "tx-index.orders") == {3}
    assert read_catalog(cluster, N4) == KEYS


def leave(cluster, node):
    for _ in range(100):
        if (response := cluster.admin(N1, "leave", node)).verdict != "busy":
            return response
        cluster.pass_ms(100)
    raise AssertionError(response.text)


def test_system_tables_make_room_for_members_to_leave():
    cluster = with_transactional_table(1)
    grow(cluster, N2, N3)
    settle(cluster)
    for node, left in (N3, 2), (N2, 1):
        assert leave(cluster, node).verdict == "won"
        settle(cluster)
        assert sizes(cluster, *SHARED) == {left}
    assert read_catalog(cluster, N1) == KEYS


def test_system_tables_grow_again_after_an_abandoned_leave():
    cluster = with_transactional_table(1)
    grow(cluster, N2, N3)
    settle(cluster)
    assert cluster.admin(N1, "leave", N3).verdict == "busy"
    settle(cluster)
    assert sizes(cluster, *SHARED) == {2}
    cluster.pass_ms(HOLD_MS + 1000, 500)
    settle(cluster)
    assert sizes(cluster, *SHARED) == {3}


def test_system_tables_stay_if_the_leave_would_be_refused_anyway():
    cluster = with_transactional_table(3)
    assert leave(cluster, N3).verdict == "refused"
    assert sizes(cluster, *SHARED) == {3}


@pytest.mark.parametrize(
    ("sizes_since", "is_too_old"), [((3, 2), False), ((1, 3), True), ((1, 3, 2), True)]
)
def test_a_cursor_survives_a_lost_member_unless_that_was_a_majority(sizes_since, is_too_old):
    cluster, table = filled(3, sizes_since[0])
    epoch = cluster.cores[N1].topology.epoch
    for n in sizes_since[1:]:
        command(cluster, "alter", "stock", n=n)
        settle(cluster)
    now, old = cluster.cores[N1].topology.epoch, schema(cluster).list_old_majorities()[table]
    cursor = Cursor({"n1/a": 5, "n2/a": 5, "n3/a": 5}, epoch, epoch)
    responses = {node: MemberChanges(f"{node}/a", 9, 0, True) for node in (N1, N2)}
    ownership = TableOwnership(now, sizes_since[-1], 2, len, 2, old)
    advanced = advance_cursor(cursor, responses, (N1, N2), ownership)
    assert (advanced is CursorProblem.TOO_OLD) == is_too_old


def test_values_expire_while_a_full_node_stalls_a_resize():
    """Expiry may be what frees the space that the resize needs."""
    cluster = MembershipCluster(3, partitions=16, exchange_interval_ms=500, skew_ms_max=100)
    table = create(cluster, "stock", 1)
    for key in KEYS:
        put(cluster, N1, table, key, key)
    cluster.ask(N1, cluster.put_message(b"short", b"v")._replace(ttl_ms=2000))
    cluster.stores[N2].refusal = lambda: DISK_FULL
    assert command(cluster, "alter", "stock", n=3) == "won"
    cluster.pass_ms(8000)
    assert cluster.cores[N1].topology.is_resizing
    assert any(core.kernel.state.metrics.values_expired for core in cluster.cores.values())
