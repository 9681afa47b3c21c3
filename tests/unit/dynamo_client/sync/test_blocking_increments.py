"""A blocking caller's increment is probed for, and never resent, as an asyncio caller's is."""

from collections.abc import Iterator
from math import inf

import pytest
from fakes.cluster import FakeCluster, Rule, hang_up, lost_answer, reply, silent
from fakes.cluster_thread import ClusterThread, cluster_thread

from dynamo.messages.fitness import FITNESS_PROBE, FITNESS_REPORT
from dynamo.messages.kv import OUTCOME_REQUEST, PUT
from dynamo_client.sync import OutcomeUnknown, connect

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


def arm_all(cluster: ClusterThread, kind: int, fault: Rule, *times: int) -> None:
    cluster.do(lambda nodes: [node.rule(kind, fault, *times) for node in nodes.nodes.values()])


def take_requests(cluster: ClusterThread, kind: int) -> list[object]:
    found: list[object] = []

    def take(nodes: FakeCluster) -> None:
        found.extend(nodes.requests(kind))
        for node in nodes.nodes.values():
            node.asked.clear()

    cluster.do(take)
    return found


@pytest.mark.parametrize("fault", [lost_answer, hang_up])
def test_a_lost_response_counts_once(cluster: ClusterThread, fault: Rule) -> None:
    with connect(cluster.seeds) as db:
        likes = db.table("document").counter("post")
        likes.add()
        arm_all(cluster, PUT, fault, 1)
        likes.add()
        assert likes.get() == 2


def test_an_unanswered_increment_is_not_resent(cluster: ClusterThread) -> None:
    with connect(cluster.seeds) as db:
        db.table("document").counter("post").add()
        take_requests(cluster, PUT)
        arm_all(cluster, PUT, hang_up)
        arm_all(cluster, OUTCOME_REQUEST, silent)
        with pytest.raises(OutcomeUnknown):
            db.table("document").counter("post", timeout_ms=1500).add()
        assert len(take_requests(cluster, PUT)) == 1


@pytest.mark.parametrize(
    "fault",
    [silent, reply(FITNESS_REPORT, 1 << 20, False), reply(FITNESS_REPORT, -1, True)],
    ids=["silent", "unfit", "behind"],
)
def test_every_owner_is_probed_if_none_is_fit(cluster: ClusterThread, fault: Rule) -> None:
    with connect(cluster.seeds) as db:
        likes = db.table("document").counter("post", w=3)
        likes.add()
        probed = set()
        arm_all(cluster, FITNESS_PROBE, lambda node, *rest: probed.add(node) or fault(node, *rest))
        for peer in db._database._router.links.peers.values():
            peer.fit_until_ms = -inf
        likes.add()
        assert (likes.get(), len(probed)) == (2, 3)
