"""Delayed acknowledgements, fences and outcome queries."""

from itertools import count

from clusters.disk_cluster import CART, CLIENT, DiskCluster, done

from dynamo.messages.events import Persisted
from dynamo.messages.kv import OUTCOME_REQUEST, OutcomeRequest, OutcomeResponse, PutResponse
from dynamo.model.types import NodeId, OperationId

KEY = b"cart of alice"
_IDS = count(1000)


def begin_outcome_query(cluster: DiskCluster, at: str, operation: OperationId) -> int:
    """Send an outcome query without settling; return its id."""
    id = next(_IDS)
    cluster.feed_message(
        at, OutcomeRequest(OUTCOME_REQUEST, id, 0, 0, CART, KEY, b"", operation), CLIENT
    )
    return id


def state(cluster: DiskCluster, id: int) -> str:
    answer = cluster.answers[id]
    assert isinstance(answer, OutcomeResponse), answer
    return answer.state


def test_acknowledgement_from_before_a_restart_is_ignored() -> None:
    """n2's slow disk acknowledges a request of n1's previous process."""
    cluster = DiskCluster()
    slow = cluster.machines[NodeId("n2")]
    assert slow.engine is not None
    slow.disk_stopped = True
    cluster.stop("n3")
    cluster.begin_put("n1", KEY, b"of the first start", settle=True)
    group = slow.engine.take_group()
    assert group is not None
    cluster.lose_disk("n1")
    cluster.start("n1")
    later = cluster.begin_put("n1", b"another key", b"of the second start", settle=True)
    group.run()
    cluster.feed(slow.name, Persisted(slow.engine.synced(group)))
    cluster.settle()
    assert later not in cluster.answers, "only n1 holds it"
    slow.disk_stopped = False
    cluster.settle()
    assert isinstance(cluster.answers[later], PutResponse)


def test_fence_does_not_cover_a_concurrent_write() -> None:
    cluster = DiskCluster()
    done(cluster.put("n2", KEY, b"old"))
    cluster.hold("n2", "n1")
    cluster.hold("n3", "n1")
    query = begin_outcome_query(cluster, "n1", cluster.operation())
    cluster.settle()
    cluster.begin_put("n1", KEY, b"meanwhile", settle=True)
    cluster.release()
    cluster.pass_ms(500)
    assert state(cluster, query) == "not applied"
    for reader in ("n1", "n2", "n3"):
        assert cluster.values(reader, KEY) == [b"meanwhile", b"old"]


def test_write_that_overtakes_its_fence_is_kept() -> None:
    """n1 reports no copy, then applies the write. The replaced value is gone, so it must stand."""
    cluster = DiskCluster()
    context = done(cluster.put("n1", KEY, b"replaced"))
    operation = cluster.operation()
    cluster.hold("n1", "n2")
    cluster.hold("n1", "n3")
    query = begin_outcome_query(cluster, "n2", operation)
    cluster.settle()
    cluster.begin_put("n1", KEY, b"the write", context, operation, settle=True)
    cluster.release()
    cluster.pass_ms(500)
    assert state(cluster, query) == "unknown"
    assert cluster.values("n3", KEY, r=3) == [b"the write"]
    assert cluster.outcome("n3", KEY, operation) == "applied"


def test_partial_fence_is_not_reported_as_not_applied() -> None:
    """One owner applies the write before the fence reaches it."""
    cluster = DiskCluster()
    operation = cluster.operation()
    cluster.hold("n2", "n1")
    first = begin_outcome_query(cluster, "n2", operation)
    cluster.settle()
    cluster.held.clear()
    cluster.hold("n2", "n1")
    cluster.begin_put("n1", KEY, b"the write", None, operation, settle=True)
    cluster.release()
    cluster.pass_ms(2000)
    outcomes = {state(cluster, first), cluster.outcome("n3", KEY, operation)}
    values = cluster.values("n1", KEY, r=3)
    assert ("not applied" in outcomes) != (b"the write" in values)
