"""Time spent in transit counts against a request's deadline.

Otherwise a paused coordinator could start a put after its retry had been overwritten and evicted
from the deduplication window, which would revive the old value.
"""

from typing import Any

import pytest
from clusters.membership_cluster import CLIENT, MembershipCluster

from dynamo.errors import Code
from dynamo.messages.batch import REPLICA_GETS, ReplicaGets
from dynamo.messages.events import Disconnect, Received
from dynamo.messages.kv import (
    GET,
    OUTCOME_REQUEST,
    PUT,
    REPLICA_GET,
    Failed,
    Get,
    OutcomeRequest,
    Put,
    PutResponse,
    ReplicaGet,
    ReplicaRefused,
)
from dynamo.messages.register_reads import REGISTER_GETS, VALUES, RegisterGets
from dynamo.model.types import Instant, NodeId, TableId

N1, N2, N3 = NodeId("n1"), NodeId("n2"), NodeId("n3")
CART = TableId(1)
KEY = b"cart of alice"


def put(cluster: MembershipCluster, deadline_ms: int) -> Put:
    return cluster.put_message(KEY, b"late")._replace(deadline_ms=deadline_ms)


def deliver_late(cluster: MembershipCluster, message: Any, age_ms: float) -> Any:
    """Deliver a request to n1 `age_ms` after it was sent; return the response, if any."""
    cluster.feed(N1, Received(CLIENT, (tuple(message),), age_ms))
    cluster.settle()
    return cluster.answers.get(message.id)


def test_expired_put_is_rejected_without_effect() -> None:
    cluster = MembershipCluster()
    cluster.put_ok(N1, KEY, b"old")
    answer = deliver_late(cluster, put(cluster, 300), age_ms=600)
    assert isinstance(answer, Failed)
    assert (answer.code, answer.unknown) == (Code.DEADLINE_EXCEEDED, False)
    assert cluster.read(N1, KEY) == (b"old",)
    assert cluster.cores[N1].kernel.state.metrics.deadline_exceeded == 1


def test_default_timeout_applies_without_a_deadline() -> None:
    cluster = MembershipCluster()
    configured_ms = cluster.config.timing.request_timeout_ms
    assert isinstance(deliver_late(cluster, put(cluster, 0), configured_ms - 1), PutResponse)
    assert isinstance(deliver_late(cluster, put(cluster, 0), configured_ms), Failed)


DIRECT_READS = [
    lambda key: ReplicaGet(REPLICA_GET, 900, key, None),
    lambda key: ReplicaGets(REPLICA_GETS, 900, 0, (key,)),
    lambda key: RegisterGets(REGISTER_GETS, 900, VALUES, (key,), 0),
]


@pytest.mark.parametrize("timeout_ms", [100, 20_000])
@pytest.mark.parametrize("build", DIRECT_READS)
def test_direct_read_is_refused_after_its_own_timeout(build: Any, timeout_ms: int) -> None:
    cluster = MembershipCluster()
    state = cluster.cores[N1].kernel.state
    read = build(state.place(CART, KEY, b"")[1])
    read = read._replace(epoch=state.epoch) if isinstance(read, RegisterGets) else read
    for age_ms, refusals in (timeout_ms - 1, 0), (timeout_ms, 1):
        cluster.feed(N1, Received(CLIENT, ((*read, timeout_ms),), age_ms))
        cluster.settle()
        assert isinstance(cluster.answers.pop(read.id), ReplicaRefused) == bool(refusals)
        assert state.metrics.deadline_exceeded == refusals


@pytest.mark.parametrize("build", DIRECT_READS)
def test_direct_read_is_refused_after_the_default_timeout(build: Any) -> None:
    cluster = MembershipCluster()
    state = cluster.cores[N1].kernel.state
    read, timeout_ms = build(state.place(CART, KEY, b"")[1]), state.timeout_ms(0)
    assert deliver_late(cluster, read, timeout_ms - 1) is not None
    assert state.metrics.deadline_exceeded == 0
    refusal = deliver_late(cluster, read._replace(id=901), timeout_ms)
    assert isinstance(refusal, ReplicaRefused)
    assert state.metrics.deadline_exceeded == 1


def test_transit_time_shortens_the_deadline() -> None:
    cluster = MembershipCluster()
    cluster.put_ok(N1, KEY, b"old")
    cluster.hold(N2)
    cluster.hold(N3)
    message = put(cluster, 300)
    assert deliver_late(cluster, message, age_ms=200) is None
    cluster.pass_ms(90, step_ms=10)
    assert message.id not in cluster.answers
    cluster.pass_ms(40, step_ms=10)
    answer = cluster.answers[message.id]
    assert isinstance(answer, Failed)
    assert answer.unknown, "n1 holds it"


def test_expired_reads_and_outcome_queries_are_rejected() -> None:
    cluster = MembershipCluster()
    operation = put(cluster, 0).operation
    for message in (
        Get(GET, cluster.next_id(), 50, 0, CART, KEY, b"", 0),
        OutcomeRequest(OUTCOME_REQUEST, cluster.next_id(), 50, 0, CART, KEY, b"", operation),
    ):
        answer = deliver_late(cluster, message, age_ms=51)
        assert isinstance(answer, Failed)
        assert answer.code == Code.DEADLINE_EXCEEDED


def test_late_malformed_messages_still_disconnect() -> None:
    core = MembershipCluster().cores[N1]
    for raw in ((), (PUT,), (PUT, "x", 5), (PUT, 1, None), (10_000, 1, 1)):
        (effect,) = core.handle(Received(CLIENT, (raw,), 10_000.0), Instant(0.0, 0))
        assert isinstance(effect, Disconnect)
