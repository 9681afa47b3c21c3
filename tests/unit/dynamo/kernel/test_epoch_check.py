"""The epoch check: replicas refuse senders that have not announced the latest joint epoch."""

import pytest
from clusters.membership_cluster import CLIENT, KEYS, N1, N2, N3, N4, joining_cluster

from dynamo.errors import Code
from dynamo.membership.reconfiguration.codec import encode_message
from dynamo.membership.reconfiguration.paxos import Decided, Holds
from dynamo.membership.topology import begin_change, cancel_change
from dynamo.messages.events import PeerDown, PeerUp, Received, Send
from dynamo.messages.hints import HintBatch
from dynamo.messages.kv import (
    FAILED,
    REPLICA_GET,
    REPLICA_PUT,
    REPLICA_REFUSED,
    ReplicaGet,
    ReplicaPut,
)
from dynamo.messages.membership import CLIENT_EPOCH, EPOCH_MESSAGE, ClientEpoch, EpochMessage
from dynamo.model.types import Instant
from dynamo.ports import BEHIND
from dynamo.repair.handoff.hints import Hint


@pytest.mark.parametrize("kind", [REPLICA_GET, REPLICA_PUT])
def test_a_sender_without_the_joint_epoch_is_refused(kind: int) -> None:
    cluster = joining_cluster()
    _, item = cluster.place(KEYS[0])
    record = cluster.stores[N1].get(item)
    assert record is not None
    request = {
        REPLICA_GET: ReplicaGet(REPLICA_GET, 99, item, None),
        REPLICA_PUT: ReplicaPut(REPLICA_PUT, 99, item, record, b""),
    }[kind]
    answer = cluster.ask(N1, request)
    assert (answer.kind, answer.cause) == (REPLICA_REFUSED, BEHIND)


def test_the_epoch_is_the_first_message_on_a_link() -> None:
    """Anything sent earlier, such as a hint, would fail the epoch check."""
    cluster = joining_cluster()
    _, item = cluster.place(KEYS[0])
    record = cluster.stores[N1].get(item)
    assert record is not None
    cluster.cores[N1].kernel.hints.take(Hint(N2, item, record), b"", None)
    cluster.feed(N1, PeerDown(N2, "cut"))
    now = Instant(cluster.now_ms, 0)
    effects = cluster.cores[N1].handle(PeerUp(N2), now)
    messages = [
        effect.message for effect in effects if isinstance(effect, Send) and effect.to == N2
    ]
    assert isinstance(messages[0], EpochMessage)
    assert any(isinstance(message, HintBatch) for message in messages)


@pytest.mark.compiled
@pytest.mark.slow
def test_stale_epoch_refusals_become_wrong_ring() -> None:
    """The client retries until the newer ring reaches the coordinator."""
    cluster = joining_cluster()
    for name in (N2, N3, N4):
        cluster.hold(name)
    put = cluster.put_message(KEYS[0], b"new")
    cluster.ask(N1, put)
    asked = {to: message[1] for to in (N2, N3, N4) for _, _, message in cluster.held[to]}
    for name, id in asked.items():
        cluster.feed(N1, Received(name, ((REPLICA_REFUSED, id, BEHIND),)))
    failed = cluster.answers[put.id]
    assert (failed.kind, failed.code, failed.unknown) == (FAILED, Code.WRONG_RING, True)
    assert {(N2, BEHIND), (N3, BEHIND)} <= {*failed.causes}


def test_a_client_can_read_replicas_after_announcing_the_epoch() -> None:
    cluster = joining_cluster()
    _, item = cluster.place(KEYS[0])
    cluster.feed(N1, Received(CLIENT, (tuple(ClientEpoch(CLIENT_EPOCH, 1)),)))
    assert cluster.ask(N1, ReplicaGet(REPLICA_GET, 98, item, None)).kind == REPLICA_REFUSED
    cluster.feed(N1, Received(CLIENT, (tuple(ClientEpoch(CLIENT_EPOCH, 2)),)))
    assert cluster.ask(N1, ReplicaGet(REPLICA_GET, 99, item, None)).record is not None


@pytest.mark.compiled
@pytest.mark.slow
def test_the_joint_epoch_stays_valid_after_the_change_ends() -> None:
    cluster = joining_cluster()
    _, item = cluster.place(KEYS[0])
    cluster.feed(N1, Received(CLIENT, (tuple(ClientEpoch(CLIENT_EPOCH, 2)),)))
    cluster.pass_ms(2000)
    assert cluster.epochs()[N1] == 3
    assert cluster.ask(N1, ReplicaGet(REPLICA_GET, 99, item, None)).kind != REPLICA_REFUSED


@pytest.mark.parametrize("was_member", [False, True])
def test_a_non_members_announcement_counts_once_it_joins(was_member: bool) -> None:
    """It may learn the epoch first, and announces it only once."""
    cluster = joining_cluster()
    core = cluster.cores[N1]
    joining = core.topology
    assert joining.target is not None
    without = cancel_change(joining, {})
    again = begin_change(without, joining.target, "join n4 again")

    def deliver(step: Decided | Holds) -> None:
        message = EpochMessage(EPOCH_MESSAGE, *encode_message(step))
        core.handle(Received(N4, (tuple(message),)), Instant(cluster.now_ms, 0))

    steps = [Holds(again.epoch), Decided(without.epoch, without.encoded())]
    for step in steps if was_member else reversed(steps):
        deliver(step)
    assert core.reconfiguration.needs_epoch_check(N4), "whatever it says, it is no member"
    deliver(Decided(again.epoch, again.encoded()))
    assert core.reconfiguration.holds(N4)
    assert not core.reconfiguration.needs_epoch_check(N4)
