"""Refusals and repair of a corrupt register."""

from typing import Any

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster
from clusters.strong_registers import KEYS, damage, item, vote, written

from dynamo.messages.kv import (
    REPLICA_PAGE,
    REPLICA_PARTIAL_PAGE,
    REPLICA_REFUSED,
    REPLICA_SCAN,
    ReplicaScan,
)
from dynamo.messages.strong import (
    ACCEPT_REQUEST,
    ACCEPTED,
    ACCEPTOR_STATE_RESPONSE,
    BALLOT_REJECTED,
    AcceptRequest,
)
from dynamo.model.keys import partition_of_key, register_key
from dynamo.model.types import Instant, ItemKey
from dynamo.ports import CORRUPT
from dynamo.strong import service
from dynamo.strong.promises import FENCE_STEP

KEY = KEYS[0]


def send_accept(cluster: MembershipCluster, node: Any, counter: int) -> Any:
    """The answer of an owner to a ballot of epoch 1, once it is durable."""
    request = AcceptRequest(
        ACCEPT_REQUEST, 1, item(cluster, KEY), (1, counter, "n9"), b"", counter + 1
    )
    core, now = cluster.cores[node], Instant(cluster.now_ms, 0)
    answers = core.kernel._handlers[AcceptRequest](N1, request, now)
    while not answers:
        group = cluster.stores[node].take_group()
        assert group is not None, "a vote is written"
        for token in cluster.stores[node].synced(group):
            answers += token.then(cluster.now_ms) if token is not None else []
    return answers[0].message


def test_access_is_refused_and_triggers_repair() -> None:
    cluster = written()
    damage(cluster, N3, KEY)
    assert vote(cluster, N3, KEY) == (REPLICA_REFUSED, CORRUPT)
    cluster.pass_ms(200, step_ms=10)
    assert vote(cluster, N3, KEY) == (ACCEPTOR_STATE_RESPONSE, vote(cluster, N1, KEY)[1])


@pytest.mark.compiled
@pytest.mark.slow
def test_repair_needs_a_majority_of_the_other_owners() -> None:
    cluster = written()
    cluster.hold(N2)
    damage(cluster, N3, KEY)
    assert vote(cluster, N3, KEY) == (REPLICA_REFUSED, CORRUPT)
    cluster.pass_ms(3000)
    assert vote(cluster, N3, KEY) == (REPLICA_REFUSED, CORRUPT)
    cluster.release(N2)
    cluster.pass_ms(3000)
    assert vote(cluster, N3, KEY) == (ACCEPTOR_STATE_RESPONSE, vote(cluster, N1, KEY)[1])


def test_ballots_below_the_fence_are_rejected() -> None:
    cluster = written()
    promised = damage(cluster, N3, KEY).promised
    refused = send_accept(cluster, N3, promised.counter + 1)
    assert refused.kind == BALLOT_REJECTED
    assert refused.counter > promised.counter
    assert refused.counter <= promised.counter + FENCE_STEP
    cluster.stop(N3)
    cluster.start(N3)
    cluster.settle()
    assert send_accept(cluster, N3, refused.counter - 1).kind == BALLOT_REJECTED, (
        "after a restart too"
    )
    assert send_accept(cluster, N3, refused.counter).kind == ACCEPTED


def test_a_corrupt_source_marks_its_pages_as_partial() -> None:
    cluster = written()
    store_key = item(cluster, KEY)
    scan = ReplicaScan(REPLICA_SCAN, 1, partition_of_key(store_key), ItemKey(b""))
    replica = cluster.cores[N3].kernel._replica
    assert replica.scan(N1, scan).message.kind == REPLICA_PAGE
    for damaged in (store_key, register_key(store_key)):
        cluster.stores[N3].damaged_keys = {damaged: None}
        assert replica.scan(N1, scan).message.kind == REPLICA_PARTIAL_PAGE
        assert replica.damaged.pop() == damaged, "it is to be repaired"


def test_pending_repairs_are_bounded(monkeypatch: Any) -> None:
    monkeypatch.setattr(service, "REPAIRS_MAX", 3)
    cluster = written()
    for key in KEYS:
        cluster.cores[N3].kernel.components.strong.schedule_repair(
            item(cluster, key), cluster.now_ms
        )
    assert len(cluster.cores[N3].kernel.components.strong._repairs) == 3
