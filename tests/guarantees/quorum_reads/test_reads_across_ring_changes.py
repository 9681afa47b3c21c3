"""P5 across ring changes: every read returns the last acknowledged write."""

from random import Random

import pytest
from clusters.membership_cluster import MembershipCluster, is_ring_error

from dynamo.membership.reconfiguration.plan import Join, Leave, MemberChange, plan_change
from dynamo.messages.kv import GET_RESPONSE, PUT_RESPONSE
from dynamo.model.types import NodeId
from dynamo.ring.ring import Member, Ring

KEYS = 2000
PER_STEP = 25
STEP_MS = 10.0
TRIES_MAX = 20


class ResizeWorkload:
    """A cluster, a model of its acknowledged writes, and a client that retries on ring changes."""

    def __init__(self) -> None:
        self.cluster = MembershipCluster()
        self.random = Random(1)
        self.values: dict[bytes, bytes] = {}
        self.contexts: dict[bytes, bytes] = {}
        self.retried = 0
        for number in range(KEYS):
            self.put(b"key-%d" % number)

    def put(self, key: bytes) -> None:
        """Overwrite a key, retrying with the same operation id."""
        cluster, value = self.cluster, b"%d" % self.random.getrandbits(60)
        put = cluster.put_message(key, value, self.contexts.get(key))
        for _ in range(TRIES_MAX):
            put = put._replace(id=cluster.next_id())
            answer = cluster.ask(self._member(), put)
            if answer is not None and answer.kind == PUT_RESPONSE:
                self.values[key], self.contexts[key] = value, answer.context
                return
            assert is_ring_error(answer, True) or is_ring_error(answer, False), answer
            self.retried += 1
        raise AssertionError("a write never succeeded")

    def get(self, key: bytes) -> None:
        """Assert that a read returns exactly the last write."""
        answer = self.cluster.get(self._member(), key)
        assert answer is not None
        assert answer.kind == GET_RESPONSE, answer
        assert answer.payloads == (self.values[key],)

    def work(self) -> None:
        """Run one step of random puts and gets."""
        keys = sorted(self.values)
        for key in self.random.sample(keys, PER_STEP):
            self.put(key)
        for key in self.random.sample(keys, PER_STEP):
            self.get(key)

    def change(self, change: MemberChange) -> None:
        """Apply a change under load and assert that only the planned replicas move."""
        cluster = self.cluster
        core = cluster.cores[self._member()]
        before = core.topology
        planned = plan_change(change, before.ring)
        if isinstance(change, Join):
            cluster.add(change.member.node)
            answer = cluster.join(core.topology.members[0], change.member.node)
        else:
            assert isinstance(change, Leave)
            answer = cluster.admin(core.topology.members[0], "leave", change.node)
        assert answer is not None
        assert answer.verdict == "won"
        gained = [
            node.kernel.status().get("transfers", {"of": 0})["of"]
            for node in cluster.cores.values()
        ]
        assert sum(gained) == planned.copies == fewest_copies(change, before.ring)
        while any(epoch < before.epoch + 2 for epoch in cluster.epochs().values()):
            self.work()
            cluster.pass_ms(STEP_MS, STEP_MS)
        self.work()
        if isinstance(change, Leave):
            cluster.stop(change.node)

    def _member(self) -> NodeId:
        members = self.cluster.cores[NodeId(self._any_running_node())].topology.members
        return self.random.choice([node for node in members if node in self.cluster.cores])

    def _any_running_node(self) -> str:
        return next(iter(self.cluster.cores))


def fewest_copies(change: MemberChange, ring: Ring) -> int:
    """Return the lower bound: a joining node's even share, or all replicas of a leaving node."""
    if isinstance(change, Leave):
        return len(ring.primaries_of(change.node, ring.n_max))
    return ring.partitions * ring.n_max // (ring.holders + 1)


@pytest.mark.long
@pytest.mark.slow
def test_three_members_become_six_and_three_again_under_load() -> None:
    workload = ResizeWorkload()
    for number in (4, 5, 6):
        name = NodeId(f"n{number}")
        workload.change(Join(Member(name, name, "", 1.0)))
    for name in ("n2", "n5", "n1"):
        workload.change(Leave(NodeId(name)))
    assert workload.cluster.cores[NodeId("n3")].topology.members == ("n3", "n4", "n6")
    for key in sorted(workload.values):
        workload.get(key)


def test_write_interrupted_by_a_ring_change_is_applied_once() -> None:
    cluster = MembershipCluster()
    n1, n2, n3, n4 = (NodeId(f"n{number}") for number in range(1, 5))
    cluster.put_ok(n1, b"key", b"old")
    cluster.add(n4)
    cluster.hold(n2)
    cluster.hold(n3)
    put = cluster.put_message(b"key", b"new")
    assert cluster.ask(n1, put) is None, "no replica has it yet"
    for name in (n2, n3):
        cluster.held[name].clear()  # Drop the replication messages.
        cluster.release(name)
    answer = cluster.join(n2, n4)
    assert answer is not None
    assert answer.verdict == "won"
    assert is_ring_error(cluster.answers[put.id], unknown=True)
    assert cluster.ask(n3, put._replace(id=cluster.next_id())).kind == PUT_RESPONSE
    assert sorted(cluster.read(n1, b"key")) == [b"new", b"old"]
