"""Creating, altering and dropping tables on running nodes."""

from typing import Any

import pytest
from clusters.membership_cluster import (
    CART,
    CLIENT,
    KEYS,
    N1,
    N2,
    N3,
    N4,
    MembershipCluster,
    is_ring_error,
    populated_cluster,
)

from dynamo.config import TableConfig, builtin
from dynamo.errors import Code
from dynamo.messages.events import Received
from dynamo.messages.kv import FAILED, GET_RESPONSE, PUT_RESPONSE, Put
from dynamo.messages.membership import CLIENT_EPOCH, NEW_EPOCH
from dynamo.model.keys import item_key, register_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId

NEW = TableId(max(table.id for table in builtin().tables) + 1)
"""Of the first table that is created."""


def run_command(
    cluster: MembershipCluster, node: NodeId, action: str, name: str, **options: Any
) -> str:
    """Return the verdict of a table command, or the reason if it was refused."""
    fields = (name,) if action == "drop" else (name, options)
    answer = cluster.admin(node, f"{action} table", *fields)
    assert answer is not None
    return answer.text if answer.verdict == "refused" else answer.verdict


def table(cluster: MembershipCluster, node: NodeId, name: str) -> TableConfig:
    """Return a node's effective configuration of a table."""
    found = cluster.cores[node].config.table(name)
    assert found is not None, name
    return found


def put_in(cluster: MembershipCluster, node: NodeId, id: TableId, key: bytes, value: bytes) -> Any:
    message: Put = cluster.put_message(key, value)._replace(table=id)
    return cluster.ask(node, message)


def get_from(cluster: MembershipCluster, node: NodeId, id: TableId, key: bytes, r: int = 0) -> Any:
    message = cluster.get_message(key)._replace(table=id, r=r)
    return cluster.ask(node, message)


def rows_of(cluster: MembershipCluster, id: TableId) -> int:
    """Records and hints of a table on all disks."""
    return sum(
        table_of_key(key) == id
        for store in cluster.stores.values()
        for key, _ in store.scan(ItemKey(b""), ItemKey(b"\xff" * 6), 1 << 20)
    )


def test_new_table_is_usable_and_ids_are_not_reused() -> None:
    cluster = MembershipCluster()
    assert run_command(cluster, N2, "create", "orders", conflict_rule="lww") == "won"
    for node in (N1, N2, N3):
        orders = table(cluster, node, "orders")
        assert (orders.id, orders.n, orders.r, orders.w) == (NEW, 3, 2, 2)
    assert put_in(cluster, N1, NEW, b"k", b"v").kind == PUT_RESPONSE
    assert get_from(cluster, N3, NEW, b"k").payloads == (b"v",)
    assert run_command(cluster, N1, "drop", "orders") == "won"
    assert run_command(cluster, N1, "create", "orders") == "won"
    assert table(cluster, N1, "orders").id == NEW + 1


def test_invalid_commands_are_refused() -> None:
    cluster = populated_cluster()
    assert "table cart already exists" in run_command(cluster, N1, "create", "cart")
    assert "above the 3 nodes" in run_command(cluster, N1, "create", "wide", n=4)
    assert "no table is called 'none'" in run_command(cluster, N1, "drop", "none")
    assert "siblings and cannot be changed" in run_command(
        cluster, N1, "alter", "cart", conflict_rule="lww"
    )
    assert cluster.epochs() == {N1: 1, N2: 1, N3: 1, N4: 1}
    cluster.hold(N4)
    cluster.join(N1, N4)
    assert run_command(cluster, N1, "create", "orders") == "won"
    assert run_command(cluster, N1, "alter", "orders", ttl="1h") == "won"
    assert run_command(cluster, N1, "alter", "orders", w=3) == "busy", "not the caller's fault"
    assert run_command(cluster, N1, "create", "wide", n=4) == "busy"
    assert "above the 3 nodes" in run_command(cluster, N1, "create", "wide", n=5)


def test_clients_are_notified_of_a_new_epoch() -> None:
    cluster = MembershipCluster()
    cluster.feed(N1, Received(CLIENT, ((CLIENT_EPOCH, 1),)))
    assert run_command(cluster, N2, "create", "orders") == "won"
    notification = cluster.answers[0]
    assert (notification.kind, notification.epoch) == (NEW_EPOCH, 2)


def test_one_lagging_node_does_not_fail_writes() -> None:
    cluster = MembershipCluster()
    cluster.hold(N2)
    cluster.hold(N3)
    answer = cluster.admin(N1, "create table", "orders", {})
    assert answer is None
    cluster.release(N2)
    assert cluster.epochs() == {N1: 2, N2: 2, N3: 1}
    assert put_in(cluster, N1, NEW, b"k", b"v").kind == PUT_RESPONSE
    behind = put_in(cluster, N3, NEW, b"k", b"v")
    assert behind is None or behind.code in (Code.UNKNOWN_TABLE, Code.WRONG_RING)
    cluster.release(N3)
    cluster.pass_ms(3000)
    assert cluster.epochs()[N3] == 2
    assert get_from(cluster, N3, NEW, b"k").payloads == (b"v",)


@pytest.mark.compiled
@pytest.mark.slow
def test_drop_deletes_data_also_on_a_node_that_was_down() -> None:
    cluster = populated_cluster()
    assert rows_of(cluster, CART) == 3 * len(KEYS)
    cluster.stop(N3)
    assert run_command(cluster, N1, "drop", "cart") == "won"
    assert cluster.get(N1, KEYS[0]).code == Code.UNKNOWN_TABLE
    cluster.pass_ms(3000)
    assert rows_of(cluster, CART) == len(KEYS), "what is on the disk of n3"
    cluster.start(N3)
    cluster.settle()
    cluster.pass_ms(3000)
    assert rows_of(cluster, CART) == 0


def test_drop_deletes_registers() -> None:
    cluster = MembershipCluster()
    ledger = table(cluster, N1, "ledger").id
    register = register_key(item_key(PartitionId(3), ledger, b"k", b""))
    cluster.stores[N1].put(register, b"accepted", None)
    assert run_command(cluster, N1, "drop", "ledger") == "won"
    cluster.pass_ms(3000)
    assert cluster.stores[N1].get(register) is None


def test_drop_deletes_hints() -> None:
    cluster = MembershipCluster(4)
    cluster.stop(N3)
    for key in KEYS:
        cluster.put_ok(N1, key, b"v")
    assert any(core.kernel.hints.count() for core in cluster.cores.values())
    assert run_command(cluster, N1, "drop", "cart") == "won"
    cluster.pass_ms(3000)
    assert not any(core.kernel.hints.count() for core in cluster.cores.values())


@pytest.mark.compiled
@pytest.mark.slow
def test_stricter_quorums_apply_until_owners_are_in_sync() -> None:
    cluster = MembershipCluster(sloppy=False)
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
    cluster.stop(N3)
    assert run_command(cluster, N1, "alter", "cart", r=1, w=3) == "won"
    settling = table(cluster, N1, "cart")
    assert (settling.r, settling.w) == (2, 3)
    cluster.pass_ms(10_000)
    assert table(cluster, N1, "cart") == settling, "n3 is away"
    assert cluster.cores[N1].kernel.status()["tables_wait_for"] == [
        "n3 has not reported that it holds epoch 2"
    ]
    cluster.start(N3)
    cluster.pass_ms(10_000)
    settled = table(cluster, N2, "cart")
    assert (settled.r, settled.w, settled.extra) == (1, 3, 0)
    for node in (N1, N2, N3):
        for key in KEYS:
            assert get_from(cluster, node, CART, key, r=1).payloads == (b"old",)


def test_blocked_alter_can_be_reverted() -> None:
    cluster = MembershipCluster(sloppy=False)
    cluster.stop(N3)
    assert run_command(cluster, N1, "alter", "cart", w=3) == "won"
    assert cluster.put(N1, KEYS[0], b"v").kind == FAILED
    assert run_command(cluster, N1, "alter", "cart", w=2) == "won"
    assert table(cluster, N1, "cart").w == 2
    cluster.put_ok(N1, KEYS[0], b"v")


@pytest.mark.compiled
@pytest.mark.slow
def test_larger_n_is_replicated_before_it_applies() -> None:
    cluster = MembershipCluster(5, 32, sloppy=False)
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
    assert rows_of(cluster, CART) == 3 * len(KEYS)
    assert run_command(cluster, N1, "alter", "cart", n=5, r=3, w=3) == "won"
    now = table(cluster, N1, "cart")
    assert (now.n, now.r + now.extra, now.w + now.extra) == (5, 4, 4)
    for node in cluster.cores:
        for key in KEYS[:5]:
            assert get_from(cluster, node, CART, key).payloads == (b"old",)
            assert get_from(cluster, node, CART, key, r=2).payloads == (b"old",)
    cluster.put_ok(N2, KEYS[0], b"new")
    cluster.pass_ms(20_000)
    assert table(cluster, N1, "cart").extra == 0
    assert rows_of(cluster, CART) == 5 * len(KEYS)
    for node in cluster.cores:
        for key in KEYS[1:]:
            assert get_from(cluster, node, CART, key, r=1).payloads == (b"old",)


@pytest.mark.compiled
@pytest.mark.slow
def test_smaller_n_removes_extra_replicas() -> None:
    cluster = MembershipCluster(4, sloppy=False)
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
    assert run_command(cluster, N1, "alter", "cart", n=1, r=1, w=1) == "won"
    cluster.pass_ms(60_000, 100)
    assert table(cluster, N1, "cart").n == 1
    assert rows_of(cluster, CART) == len(KEYS)
    for key in KEYS:
        answer = cluster.get(N4, key)
        assert answer.kind == GET_RESPONSE
        assert answer.payloads == (b"old",)


@pytest.mark.compiled
@pytest.mark.slow
def test_node_relearns_tables_after_a_disk_loss() -> None:
    cluster = populated_cluster()
    assert run_command(cluster, N1, "create", "orders") == "won"
    assert put_in(cluster, N1, NEW, b"k", b"v").kind == PUT_RESPONSE
    assert run_command(cluster, N1, "drop", "session") == "won"
    cluster.lose_disk(N2)
    cluster.pass_ms(5000)
    assert cluster.cores[N2].topology == cluster.cores[N1].topology
    assert get_from(cluster, N2, NEW, b"k").payloads == (b"v",)
    refused = [
        response for response in cluster.answers.values() if is_ring_error(response, unknown=False)
    ]
    assert not refused


@pytest.mark.compiled
@pytest.mark.slow
def test_changing_n_resets_the_stable_vector() -> None:
    """Otherwise the table's older writes would look stale to its new owners."""
    cluster = MembershipCluster(
        5, 32, sloppy=False, tombstone_age_ms=1000, exchange_interval_ms=1000
    )
    assert run_command(cluster, N1, "create", "wide", n=5) == "won"
    wide = NEW
    for key in KEYS:
        cluster.put_ok(N1, key, b"old")
        context = put_in(cluster, N1, wide, key, b"to be removed").context
        gone = cluster.put_message(key, b"", context)._replace(table=wide, payload=None)
        assert cluster.ask(N1, gone).kind == PUT_RESPONSE
    cluster.pass_ms(20_000, 100)
    assert rows_of(cluster, wide) == 0, "all owners have vouched for these dots"
    assert run_command(cluster, N1, "alter", "cart", n=5, r=3, w=3) == "won"
    cluster.pass_ms(20_000, 100)
    assert table(cluster, N1, "cart").extra == 0
    assert rows_of(cluster, CART) == 5 * len(KEYS)
