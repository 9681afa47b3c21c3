"""The epoch barrier rejects senders that have not announced the newest joint epoch."""

import pytest
from brain_cluster import CLIENT, KEYS, N1, N2, N3, N4, joining_cluster

from dynamo.errors import Code
from dynamo.membership.reconfiguration.codec import as_fields
from dynamo.membership.reconfiguration.paxos import Decided, Holds
from dynamo.membership.topology import cancelled, joint
from dynamo.messages.events import PeerDown, PeerUp, Received, Send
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
def test_unannounced_sender_is_refused(kind: int) -> None:
    cluster = joining_cluster()
    _, item = cluster.key_of(KEYS[0])
    record = cluster.stores[N1].get(item)
    assert record is not None
    request = {
        REPLICA_GET: ReplicaGet(REPLICA_GET, 99, item, None),
        REPLICA_PUT: ReplicaPut(REPLICA_PUT, 99, item, record, b""),
    }[kind]
    answer = cluster.ask(N1, request)
    assert (answer.kind, answer.cause) == (REPLICA_REFUSED, BEHIND)


def test_epoch_is_announced_first_on_a_link() -> None:
    """Earlier messages, such as hints, would be refused."""
    cluster = joining_cluster()
    _, item = cluster.key_of(KEYS[0])
    record = cluster.stores[N1].get(item)
    assert record is not None
    cluster.cores[N1].kernel.hints.take(Hint(N2, item, record), b"", None)
    cluster.feed(N1, PeerDown(N2, "cut"))
    now = Instant(cluster.now_ms, 0)
    effects = cluster.cores[N1].handle(PeerUp(N2), now)
    sent = [effect.message for effect in effects if isinstance(effect, Send) and effect.to == N2]
    assert isinstance(sent[0], EpochMessage)
    assert any(isinstance(message, ReplicaPut) for message in sent)


def test_behind_refusals_fail_the_put_with_wrong_ring() -> None:
    """The client retries until the newer ring reaches the coordinator."""
    cluster = joining_cluster()
    for name in (N2, N3, N4):
        cluster.hold(name)
    put = cluster.put_message(KEYS[0], b"new")
    cluster.ask(N1, put)
    request_ids = {to: message[1] for to in (N2, N3, N4) for _, _, message in cluster.held[to]}
    for name, id in request_ids.items():
        cluster.feed(N1, Received(name, ((REPLICA_REFUSED, id, BEHIND),)))
    failed = cluster.answers[put.id]
    assert (failed.kind, failed.code, failed.unknown) == (FAILED, Code.WRONG_RING, True)
    assert {(N2, BEHIND), (N3, BEHIND)} <= {*failed.causes}


def test_client_reads_replicas_after_announcing_the_epoch() -> None:
    cluster = joining_cluster()
    _, item = cluster.key_of(KEYS[0])
    cluster.feed(N1, Received(CLIENT, (tuple(ClientEpoch(CLIENT_EPOCH, 1)),)))
    assert cluster.ask(N1, ReplicaGet(REPLICA_GET, 98, item, None)).kind == REPLICA_REFUSED
    cluster.feed(N1, Received(CLIENT, (tuple(ClientEpoch(CLIENT_EPOCH, 2)),)))
    assert cluster.ask(N1, ReplicaGet(REPLICA_GET, 99, item, None)).record is not None


def test_joint_epoch_passes_the_final_barrier() -> None:
    cluster = joining_cluster()
    _, item = cluster.key_of(KEYS[0])
    cluster.feed(N1, Received(CLIENT, (tuple(ClientEpoch(CLIENT_EPOCH, 2)),)))
    cluster.pass_ms(2000)
    assert cluster.epochs()[N1] == 3
    assert cluster.ask(N1, ReplicaGet(REPLICA_GET, 99, item, None)).kind != REPLICA_REFUSED


@pytest.mark.parametrize("was_member", [False, True])
def test_announcement_before_joining_counts(was_member: bool) -> None:
    """A joining node may learn its epoch first, and announces it only once."""
    cluster = joining_cluster()
    core = cluster.cores[N1]
    joining = core.topology
    assert joining.target is not None
    without = cancelled(joining, {})
    again = joint(without, joining.target, "join n4 again")

    def deliver(paxos_message: Decided | Holds) -> None:
        message = EpochMessage(EPOCH_MESSAGE, *as_fields(paxos_message))
        core.handle(Received(N4, (tuple(message),)), Instant(cluster.now_ms, 0))

    announcements = [Holds(again.epoch), Decided(without.epoch, without.encoded())]
    for paxos_message in announcements if was_member else reversed(announcements):
        deliver(paxos_message)
    assert core.reconfiguration.is_barred(N4), "it is not a member"
    deliver(Decided(again.epoch, again.encoded()))
    assert core.reconfiguration.holds(N4)
    assert not core.reconfiguration.is_barred(N4)
