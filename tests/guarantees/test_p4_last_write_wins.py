"""P4 under `lww`: causality first, then stamps; clocks count only within the bound on skew."""

import pytest
from kernel_cluster import SESSION, KernelCluster, done

from dynamo.errors import Code, Failure
from dynamo.messages.kv import Failed, failure_of
from dynamo.model.types import NodeId

KEY = b"alice"
BEYOND_MS, WITHIN_MS = 600, 400
"""The bound is 500 ms."""


def values(cluster: KernelCluster, at: str) -> list[bytes]:
    return cluster.values(at, KEY, table=SESSION)


def set_clock(cluster: KernelCluster, node: str, ahead_ms: int) -> None:
    """Its wall clock is wrong, and after some gossip everybody knows."""
    cluster.machines[NodeId(node)].clock_ahead_ms = ahead_ms
    cluster.pass_ms(3_000)


def refused(answer: object) -> Failure:
    assert isinstance(answer, Failed), answer
    return failure_of(answer)


@pytest.mark.parametrize("ahead_ms", [WITHIN_MS, 3_600_000])
def test_who_has_seen_a_write_replaces_it_however_far_ahead_it_is(ahead_ms: int) -> None:
    """Written through a node whose clock is wrong by an hour, too."""
    cluster = KernelCluster()
    cluster.machines[NodeId("n1")].clock_ahead_ms = ahead_ms
    early = cluster.operation(ahead_ms)
    done(cluster.put("n1", KEY, b"from the future", table=SESSION, operation=early))
    seen = cluster.get("n2", KEY, table=SESSION).context
    done(cluster.put("n2", KEY, b"read and replaced", seen, table=SESSION))
    assert all(values(cluster, node) == [b"read and replaced"] for node in ("n1", "n2", "n3"))


def test_a_stamp_beyond_the_bound_is_refused_and_changes_nothing() -> None:
    cluster = KernelCluster()
    done(cluster.put("n1", KEY, b"now", table=SESSION))
    late = cluster.operation(BEYOND_MS)
    failure = refused(cluster.put("n2", KEY, b"then", table=SESSION, operation=late))
    assert (failure.code, failure.unknown) == (Code.NOT_SERVING, False)
    done(cluster.put("n3", KEY, b"later", table=SESSION))
    assert values(cluster, "n1") == [b"later"]


def test_a_node_whose_own_clock_is_behind_sends_writers_elsewhere() -> None:
    """An honest client was told that its request is wrong, and did not try another node."""
    cluster = KernelCluster()
    set_clock(cluster, "n1", -BEYOND_MS)
    assert refused(cluster.put("n1", KEY, b"now", table=SESSION)).code == Code.NOT_SERVING
    done(cluster.put("n2", KEY, b"now", table=SESSION))
    assert values(cluster, "n1") == [b"now"]


def test_a_node_whose_clock_has_just_jumped_back_does_not_blame_the_writer() -> None:
    cluster = KernelCluster()
    cluster.machines[NodeId("n1")].clock_ahead_ms = -BEYOND_MS
    assert refused(cluster.put("n1", KEY, b"now", table=SESSION)).code == Code.NOT_SERVING


def test_a_node_tells_how_far_the_clocks_of_others_are_ahead() -> None:
    cluster = KernelCluster()
    set_clock(cluster, "n3", 250)
    members = cluster.kernel("n1").status()["members"]
    assert {node: member["clock_ahead_ms"] for node, member in members.items()} == {
        "n2": 0,
        "n3": 250,
    }
