"""A scan that spans a ring change returns every item once."""

from typing import Any

import pytest
from clusters.membership_cluster import (
    CART,
    KEYS,
    N1,
    N2,
    N3,
    N4,
    PARTITIONS,
    WALL_MS,
    MembershipCluster,
    is_ring_error,
    joining_cluster,
    populated_cluster,
)

from dynamo.messages.events import Send
from dynamo.messages.query import QUERY, Query, QueryResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import RangeScan, build_scan_range, encode_cursor
from dynamo.model.types import Instant, NodeId


def make_query(cluster: MembershipCluster, walk: RangeScan) -> Query:
    return Query(QUERY, cluster.next_id(), 0, 0, *walk.span, 2, 0)


def read_pages(
    cluster: MembershipCluster, node: NodeId, walk: RangeScan, pages: int
) -> tuple[list[bytes], RangeScan | None]:
    """Return the keys of the next pages and the remaining scan."""
    found: list[bytes] = []
    left: RangeScan | None = walk
    for _ in range(pages):
        if left is None:
            break
        answer: Any = cluster.ask(node, make_query(cluster, left))
        assert isinstance(answer, QueryResponse), answer
        found += [parse_item_key(key)[2] for key, *_ in answer.items]
        left = left.behind(answer.upto)
        left = left and build_scan_range(CART, PARTITIONS).resumed(encode_cursor(left.span.edge))
    return found, left


@pytest.mark.compiled
@pytest.mark.slow
def test_a_scan_continues_across_a_join() -> None:
    cluster = populated_cluster()
    found, left = read_pages(cluster, N1, build_scan_range(CART, PARTITIONS), 8)
    assert left is not None
    cluster.join(N2, N4)
    assert {cluster.cores[node].topology.epoch for node in (N1, N2)} == {2}
    some, left = read_pages(cluster, N2, left, 4)
    assert left is not None
    cluster.pass_ms(20_000)
    assert not cluster.cores[N4].topology.is_joint
    rest, left = read_pages(cluster, N4, left, 100)
    assert left is None
    assert sorted(found + some + rest) == sorted(KEYS)


@pytest.mark.compiled
@pytest.mark.slow
def test_an_owner_that_has_not_copied_yet_does_not_count() -> None:
    cluster = joining_cluster()
    for node in cluster.cores:
        found, _ = read_pages(cluster, node, build_scan_range(CART, PARTITIONS), 100)
        assert sorted(found) == sorted(KEYS), node


@pytest.mark.compiled
@pytest.mark.slow
def test_an_epoch_change_fails_a_page_in_flight() -> None:
    cluster = populated_cluster()
    cluster.hold(N2)
    cluster.hold(N3)
    query = make_query(cluster, build_scan_range(CART, PARTITIONS))
    assert cluster.ask(N1, query) is None
    kernel = cluster.cores[N1].kernel
    (answer,) = kernel.fail_in_flight(Instant(cluster.now_ms, WALL_MS))
    assert isinstance(answer, Send)
    assert is_ring_error(answer.message, unknown=False)
    assert kernel.in_flight() == 0
