"""Scans skip empty partitions without skipping an item."""

from typing import Any

import pytest
from clusters.membership_cluster import KEYS, N1, N2, N3, MembershipCluster

from dynamo.coordination.reads.empty_partitions import PENDING_MAX
from dynamo.coordination.reads.query import EXTENDED_BYTES_MAX
from dynamo.messages.query import EMPTY_CHECK, QUERY, QUERY_KEYS, Query, QueryKeys
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.keys import parse_item_key, partition_of_key, table_bounds
from dynamo.model.ranges import KeyRange, RangeScan, build_scan_range
from dynamo.model.types import NodeId, PartitionId, TableId
from dynamo.testing.cluster.in_memory import CART, Envelope

LEDGER, PARTITIONS = TableId(8), 64


def build_request(cluster: MembershipCluster, table: TableId, span: KeyRange) -> Any:
    if table == LEDGER:
        return QueryKeys(QUERY_KEYS, cluster.next_id(), 0, 0, *span, 100)
    return Query(QUERY, cluster.next_id(), 0, 0, *span, 100, 0)


def scan(cluster: MembershipCluster, node: NodeId, table: TableId) -> tuple[set[bytes], int]:
    """Return the keys and the number of pages."""
    rest: RangeScan | None = build_scan_range(table, PARTITIONS)
    keys, pages = set(), 0
    while rest is not None:
        page = cluster.ask(node, build_request(cluster, table, rest.span))
        keys |= {parse_item_key(key)[2] for key, _, _ in page.items}
        rest, pages = rest.behind(page.upto), pages + 1
    return keys, pages


@pytest.mark.parametrize("table", [CART, LEDGER])
@pytest.mark.parametrize("nodes", [3, 6])
def test_empty_table_takes_one_page(table: TableId, nodes: int) -> None:
    assert scan(MembershipCluster(nodes, PARTITIONS), N1, table) == (set(), 1)


@pytest.mark.parametrize("table", [CART, LEDGER])
@pytest.mark.parametrize("nodes", [3, 6])
def test_items_that_the_coordinator_missed_are_found(table: TableId, nodes: int) -> None:
    cluster = MembershipCluster(nodes, PARTITIONS, sloppy=False)
    cluster.partition_network(N3)
    for key in KEYS[:6]:
        put: Any = cluster.put_message(key, b"value")
        if table == LEDGER:
            put = StrongPut(STRONG_PUT, put.id, 0, 0, table, key, b"", -1, b"v", put.operation)
        cluster.ask(N1, put)
    cluster.partition_network()
    keys, pages = scan(cluster, N3, table)
    assert keys == set(KEYS[:6])
    assert pages <= 2 * 6 + 1


@pytest.mark.parametrize(("value_bytes", "is_extended"), [(5, True), (EXTENDED_BYTES_MAX, False)])
def test_a_small_page_skips_the_empty_partitions_behind_it(value_bytes: int, is_extended: bool):
    cluster = MembershipCluster(3, PARTITIONS)
    cluster.put_ok(N1, KEYS[0], bytes(value_bytes))
    span = KeyRange(*table_bounds(cluster.place(KEYS[0])[0], CART))
    page = cluster.ask(N1, build_request(cluster, CART, span))
    assert len(page.items) == 1
    assert (RangeScan(span, PARTITIONS).behind(page.upto) is None) == is_extended


def test_a_page_with_items_is_not_extended_from_a_cold_table(monkeypatch: pytest.MonkeyPatch):
    cluster = MembershipCluster(3, PARTITIONS)
    cluster.put_ok(N1, KEYS[0], b"value")
    monkeypatch.setattr(cluster.cores[N1].kernel.state.store.prefetcher, "is_active", True)
    span = KeyRange(*table_bounds(cluster.place(KEYS[0])[0], CART))
    assert cluster.ask(N1, build_request(cluster, CART, span)).upto == b""


@pytest.mark.compiled
@pytest.mark.slow
def test_rebuilding_replica_does_not_count_as_empty() -> None:
    cluster = MembershipCluster(3, PARTITIONS, sloppy=False)
    cluster.partition_network(N1)
    for key in KEYS[:6]:
        cluster.put_ok(N2, key, b"value")
    cluster.lose_disk(N2)
    cluster.partition_network()
    assert cluster.cores[N2].kernel.missing_partitions()
    for node in (N1, N2):
        assert scan(cluster, node, CART)[0] == set(KEYS[:6])


def test_a_client_resumes_after_the_skipped_partitions() -> None:
    """It keeps its span's end, gets an empty page, and goes to the partition after its start."""
    cluster = MembershipCluster(3, PARTITIONS)
    cluster.put_ok(N1, KEYS[0], b"value")
    span = KeyRange(*table_bounds(PartitionId(0), CART))
    span = span.behind(cluster.ask(N1, build_request(cluster, CART, span)).upto)
    assert cluster.ask(N1, build_request(cluster, CART, span))[2:4] == ((), b"")
    assert partition_of_key(span.after) + 1 == cluster.place(KEYS[0])[0]


class DeafCluster(MembershipCluster):
    def receive(self, envelope: Envelope) -> bool:
        return envelope.message[0] == EMPTY_CHECK or super().receive(envelope)


def test_waiting_pages_are_bounded_and_time_out() -> None:
    cluster, span = DeafCluster(), KeyRange(*table_bounds(PartitionId(0), CART))
    requests = [build_request(cluster, CART, span) for _ in range(PENDING_MAX + 1)]
    waiting = [cluster.ask(N1, request) is None for request in requests]
    assert waiting == [True] * PENDING_MAX + [False]
    cluster.pass_ms(200)
    assert {cluster.answers[request.id].upto for request in requests} == {b""}
