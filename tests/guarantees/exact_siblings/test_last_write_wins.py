"""P4 for `lww` tables: causality takes precedence over timestamps, and clock skew is bounded."""

import pytest
from clusters.disk_cluster import SESSION, DiskCluster, done

from dynamo.errors import Code, Failure
from dynamo.messages.kv import Failed, failure_of
from dynamo.model.types import NodeId

KEY = b"alice"
BEYOND_MS, WITHIN_MS = 600, 400
"""The skew limit is 500 ms."""


def values(cluster: DiskCluster, at: str) -> list[bytes]:
    return cluster.values(at, KEY, table=SESSION)


def set_clock(cluster: DiskCluster, node: str, ahead_ms: int) -> None:
    """Skew a node's wall clock and wait for gossip to reveal it."""
    cluster.machines[NodeId(node)].clock_ahead_ms = ahead_ms
    cluster.pass_ms(3_000)


def expect_failure(answer: object) -> Failure:
    assert isinstance(answer, Failed), answer
    return failure_of(answer)


@pytest.mark.parametrize("ahead_ms", [WITHIN_MS, 3_600_000])
def test_write_supersedes_a_future_value_that_it_read(ahead_ms: int) -> None:
    cluster = DiskCluster()
    cluster.set_clocks(ahead_ms)
    early = cluster.operation(ahead_ms)
    done(cluster.put("n1", KEY, b"from the future", table=SESSION, operation=early))
    cluster.set_clocks(0)
    seen = cluster.get("n2", KEY, table=SESSION).context
    done(cluster.put("n2", KEY, b"read and replaced", seen, table=SESSION))
    assert all(values(cluster, node) == [b"read and replaced"] for node in ("n1", "n2", "n3"))


def test_stamp_beyond_the_skew_limit_is_rejected() -> None:
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"now", table=SESSION))
    late = cluster.operation(BEYOND_MS)
    failure = expect_failure(cluster.put("n2", KEY, b"then", table=SESSION, operation=late))
    assert (failure.code, failure.unknown) == (Code.NOT_SERVING, False)
    done(cluster.put("n3", KEY, b"later", table=SESSION))
    assert values(cluster, "n1") == [b"later"]


@pytest.mark.parametrize("after_ms", [0, 3_000])
def test_node_with_a_slow_clock_accepts_current_stamps(after_ms: int) -> None:
    cluster = DiskCluster()
    cluster.machines[NodeId("n1")].clock_ahead_ms = -BEYOND_MS
    cluster.pass_ms(after_ms)
    done(cluster.put("n1", KEY, b"now", table=SESSION))
    assert values(cluster, "n2") == [b"now"]


def test_status_reports_peer_clock_offsets() -> None:
    cluster = DiskCluster()
    set_clock(cluster, "n3", 250)
    members = cluster.kernel("n1").status()["members"]
    assert {node: member["clock_ahead_ms"] for node, member in members.items()} == {
        "n2": 0,
        "n3": 250,
    }
