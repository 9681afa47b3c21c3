"""Table changes that leave the ring unchanged are applied in place."""

from typing import Any

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, MembershipCluster, is_ring_error

from dynamo.coordination.tables import RETIRED_MS
from dynamo.errors import Code
from dynamo.membership.topology import is_valid_successor, with_schema
from dynamo.messages.kv import (
    PUT_RESPONSE,
    REPLICA_GET,
    REPLICA_RECORD,
    REPLICA_REFUSED,
    ReplicaGet,
)
from dynamo.messages.strong import STRONG_PUT, STRONG_RESPONSE, StrongPut
from dynamo.model.keys import table_of_key
from dynamo.model.types import ItemKey, TableId
from dynamo.testing.cluster.in_memory import CART, SESSION

LEDGER = TableId(8)


def change(cluster: MembershipCluster, action: str, *fields: Any) -> None:
    response = cluster.admin(N1, f"{action} table", *fields)
    assert response is not None
    assert response.verdict == "won"


def build_strong_put(cluster: MembershipCluster, table: TableId = LEDGER) -> StrongPut:
    put = cluster.put_message(b"key", b"value")
    return StrongPut(STRONG_PUT, put.id, 0, 1, table, b"key", b"", -1, b"value", put.operation)


def change_during(cluster: MembershipCluster, requests: list[Any], *command: Any) -> list[Any]:
    """Start requests at n2, delay their messages until after a table change, and finish them."""
    for request in requests:
        cluster.feed_message(N2, request)
    delayed, cluster.wires = cluster.wires, []
    change(cluster, *command)
    cluster.wires += delayed
    cluster.settle()
    return [cluster.answers[request.id] for request in requests]


@pytest.mark.parametrize(
    "command", [("create", "new", {}), ("drop", "session"), ("alter", "cart", {"ttl": "5s"})]
)
def test_requests_in_flight_succeed(command: tuple[Any, ...]) -> None:
    cluster = MembershipCluster()
    put = cluster.put_message(b"key", b"value")._replace(epoch=1)
    responses = change_during(cluster, [put, build_strong_put(cluster)], *command)
    assert [response.kind for response in responses] == [PUT_RESPONSE, STRONG_RESPONSE]
    assert set(cluster.epochs().values()) == {2}
    assert cluster.ask(N3, put._replace(id=cluster.next_id())).kind == PUT_RESPONSE


@pytest.mark.parametrize("command", [("create", "new", {"n": 2}), ("alter", "cart", {"w": 3})])
def test_new_quorums_still_end_the_epoch(command: tuple[Any, ...]) -> None:
    cluster = MembershipCluster()
    (response,) = change_during(cluster, [cluster.put_message(b"key", b"value")], *command)
    assert is_ring_error(response, unknown=True)


def test_node_that_missed_revisions_and_one_that_restarted_still_decide_together() -> None:
    cluster = MembershipCluster()
    cluster.hold(N3)
    change(cluster, "create", "new", {})
    cluster.held[N3].clear()
    cluster.stop(N1)
    cluster.release(N3)
    assert cluster.epochs() == {N2: 2, N3: 1}
    assert cluster.ask(N3, build_strong_put(cluster)).version == 1
    cluster.start(N1)
    cluster.stop(N2)
    cluster.settle()
    assert cluster.ask(N1, build_strong_put(cluster)).version == 2


@pytest.mark.compiled
@pytest.mark.slow
def test_new_tables_work_at_once_and_are_repaired() -> None:
    cluster = MembershipCluster()
    change(cluster, "create", "plain", {})
    change(cluster, "create", "strong", {"conflict_rule": "strong"})
    plain, strong = (table.id for table in cluster.cores[N1].config.tables[-2:])
    assert cluster.ask(N2, build_strong_put(cluster, strong)).version == 1
    cluster.partition_network(N3)
    cluster.ask(N1, cluster.put_message(b"key", b"value")._replace(table=plain))
    cluster.partition_network()
    cluster.pass_ms(5000)
    assert cluster.stores[N3].get(cluster.place(b"key", plain)[1]) is not None
    for core in cluster.cores.values():
        core.kernel.validate_store()


@pytest.mark.compiled
@pytest.mark.slow
def test_dropped_table_refuses_requests_and_leaves_nothing() -> None:
    cluster = MembershipCluster()
    for key in KEYS:
        cluster.put_ok(N1, key, b"value")
    put = cluster.put_message(b"key", b"value")
    in_flight = [put, cluster.get_message(KEYS[0]), build_strong_put(cluster)]
    change(cluster, "drop", "ledger")
    responses = change_during(cluster, in_flight, "drop", "cart")
    assert is_ring_error(responses[0], unknown=True)
    assert responses[1].payloads == (b"value",)
    assert responses[2].code == Code.UNKNOWN_TABLE
    assert cluster.get(N1, KEYS[0]).code == Code.UNKNOWN_TABLE
    for table, kind in ((CART, REPLICA_REFUSED), (SESSION, REPLICA_RECORD)):
        stale = ReplicaGet(REPLICA_GET, cluster.next_id(), cluster.place(KEYS[0], table)[1], None)
        assert cluster.ask(N1, stale).kind == kind
    cluster.pass_ms(3000)
    for name, store in cluster.stores.items():
        rows = store.scan(ItemKey(b""), ItemKey(b"\xff" * 9), 100)
        assert CART not in [table_of_key(key) for key, _ in rows]
        cluster.cores[name].kernel.validate_store()


def test_settings_of_dropped_tables_are_forgotten() -> None:
    cluster = MembershipCluster()
    change(cluster, "drop", "session")
    tables = cluster.cores[N1].kernel.state.tables
    assert tables[SESSION].name == "session"
    cluster.now_ms += RETIRED_MS
    change(cluster, "create", "new", {})
    with pytest.raises(KeyError):
        tables[SESSION]


def test_voters_reject_a_revision_that_changes_quorums() -> None:
    cluster = MembershipCluster()
    before = cluster.first
    schema = before.schema.altered("cart", {"w": 3}, 3, cluster.config.limits)
    after = with_schema(before, schema, "alter")
    assert is_valid_successor(before, after)
    assert not is_valid_successor(before, after._replace(revision=1))


@pytest.mark.slow
def test_rebuild_reads_enough_sources_for_a_table_that_it_learns_of() -> None:
    cluster = MembershipCluster(sloppy=False)
    change(cluster, "create", "everywhere", {"r": 1, "w": 3})  # one source would suffice
    for table in cluster.config.tables:
        change(cluster, "drop", table.name)
    earlier = cluster.cores[N1].topology
    change(cluster, "create", "new", {})
    new = cluster.cores[N1].config.tables[-1].id
    cluster.stop(N2)
    put = cluster.put_message(b"key", b"value")._replace(table=new)
    assert cluster.ask(N1, put).kind == PUT_RESPONSE
    cluster.stop(N1)
    cluster.lose_disk(N3, earlier)
    cluster.start(N2)
    cluster.pass_ms(1000)
    assert cluster.cores[N3].topology.schema.table("new")
    assert cluster.cores[N3].kernel.missing_partitions() == cluster.partitions
    cluster.start(N1)
    cluster.pass_ms(2000)
    assert not cluster.cores[N3].kernel.missing_partitions()
    assert cluster.stores[N3].get(cluster.place(b"key", new)[1]) is not None


@pytest.mark.slow
def test_tombstones_of_the_first_sloppy_table_wait_for_the_fallback_nodes() -> None:
    cluster = MembershipCluster(4, sloppy=False, tombstone_age_ms=1000, exchange_interval_ms=200)
    change(cluster, "create", "new", {"sloppy": True})
    new = cluster.cores[N1].config.tables[-1].id
    partition, key = cluster.place(b"key", new)
    owners = cluster.ring.preference_list(partition, 3)
    (fallback,) = set(cluster.cores) - set(owners)
    put = cluster.put_message(b"key", b"value")._replace(table=new)
    delete = cluster.put_message(b"key", b"", cluster.ask(owners[0], put).context)
    assert cluster.ask(owners[0], delete._replace(table=new, payload=None)).kind == PUT_RESPONSE
    cluster.stop(fallback)  # it might hold a hint
    cluster.pass_ms(5000)
    assert all(cluster.stores[owner].get(key) for owner in owners)
    cluster.start(fallback)
    cluster.pass_ms(5000)
    assert not any(cluster.stores[owner].get(key) for owner in owners)
