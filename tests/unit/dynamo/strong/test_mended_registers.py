"""An owner whose register of an item is damaged: what it says, and how it gets its vote back."""

from typing import Any

from brain_cluster import N1, N2, N3, BrainCluster
from test_votes import KEYS, item, vote, written

from dynamo.messages.kv import REPLICA_REFUSED, REPLICA_SCAN, ReplicaScan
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
from dynamo.replica.replica import LACKING_PAGES
from dynamo.strong import service as strong
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.acceptor_store import FENCE_STEP

KEY = KEYS[0]


def damage(cluster: BrainCluster, node: Any, key: bytes) -> Acceptor:
    """What the register was."""
    place, store = register_key(item(cluster, key)), cluster.stores[node]
    before = Acceptor.decoded(store.get(place) or b"")
    store._records[place] = b"damaged"
    return before


def asked_to_accept(cluster: BrainCluster, node: Any, counter: int) -> Any:
    """The answer of an owner to a ballot of epoch 1, once it is durable."""
    ask = AcceptRequest(ACCEPT_REQUEST, 1, item(cluster, KEY), (1, counter, "n9"), b"", counter + 1)
    core, now = cluster.cores[node], Instant(cluster.now_ms, 0)
    answers = core.kernel._handlers[AcceptRequest](N1, ask, now)
    while not answers:
        group = cluster.stores[node].take_group()
        assert group is not None, "a vote is written"
        for token in cluster.stores[node].synced(group):
            answers += token.then(cluster.now_ms) if token is not None else []
    return answers[0].message


def test_it_shows_nothing_and_is_mended_by_the_others_as_soon_as_somebody_asks() -> None:
    cluster = written()
    damage(cluster, N3, KEY)
    assert vote(cluster, N3, KEY) == (REPLICA_REFUSED, CORRUPT)
    cluster.pass_ms(200, step_ms=10)
    assert vote(cluster, N3, KEY) == (ACCEPTOR_STATE_RESPONSE, vote(cluster, N1, KEY)[1])


def test_it_is_mended_once_a_majority_of_the_others_is_there() -> None:
    cluster = written()
    cluster.hold(N2)
    damage(cluster, N3, KEY)
    assert vote(cluster, N3, KEY) == (REPLICA_REFUSED, CORRUPT)
    cluster.pass_ms(3000)
    assert vote(cluster, N3, KEY) == (REPLICA_REFUSED, CORRUPT)
    cluster.release(N2)
    cluster.pass_ms(3000)
    assert vote(cluster, N3, KEY) == (ACCEPTOR_STATE_RESPONSE, vote(cluster, N1, KEY)[1])


def test_it_takes_no_ballot_that_it_may_have_promised_to_refuse() -> None:
    cluster = written()
    promised = damage(cluster, N3, KEY).promised
    refused = asked_to_accept(cluster, N3, promised.counter + 1)
    assert refused.kind == BALLOT_REJECTED
    assert refused.counter > promised.counter
    assert refused.counter <= promised.counter + FENCE_STEP
    cluster.stop(N3)
    cluster.start(N3)
    cluster.settle()
    assert asked_to_accept(cluster, N3, refused.counter - 1).kind == BALLOT_REJECTED, (
        "after a restart too"
    )
    assert asked_to_accept(cluster, N3, refused.counter).kind == ACCEPTED


def test_who_lacks_what_is_damaged_is_no_source_of_a_copy() -> None:
    cluster = written()
    place = item(cluster, KEY)
    scan = ReplicaScan(REPLICA_SCAN, 1, partition_of_key(place), ItemKey(b""))
    replica = cluster.cores[N3].kernel._replica
    assert replica.scan(N1, scan).message.whole  # type: ignore[union-attr]
    for damaged in (place, register_key(place)):
        cluster.stores[N3].damaged_keys = {damaged: None}
        assert not replica.scan(N1, scan).message.whole  # type: ignore[union-attr]
        assert replica.damaged.pop() == damaged, "it is to be repaired"


def test_what_nobody_can_mend_does_not_hold_up_a_copy_for_ever() -> None:
    cluster = written()
    place = item(cluster, KEY)
    scan = ReplicaScan(REPLICA_SCAN, 1, partition_of_key(place), ItemKey(b""))
    cluster.stores[N3].damaged_keys = {place: None}
    replica = cluster.cores[N3].kernel._replica
    told = [replica.scan(N1, scan).message.whole for _ in range(LACKING_PAGES + 1)]  # type: ignore[union-attr]
    assert told == [False] * LACKING_PAGES + [True]


def test_only_so_many_wait_to_be_mended(monkeypatch: Any) -> None:
    monkeypatch.setattr(strong, "MENDING_MAX", 3)
    cluster = written()
    for key in KEYS:
        cluster.cores[N3].kernel.components.strong.mend(item(cluster, key), cluster.now_ms)
    assert len(cluster.cores[N3].kernel.components.strong._mending) == 3
