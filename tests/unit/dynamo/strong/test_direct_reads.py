"""An owner tells a client only its own durable votes, and only in the client's epoch."""

from typing import Any

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, accepted, damage, item, written

from dynamo.messages.kv import ReplicaRefused
from dynamo.messages.register_reads import BALLOTS, REGISTER_GETS, VALUES, RegisterGets
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.types import NodeId
from dynamo.records.record import operation_id
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.register import ANY_VERSION


def ask(cluster: MembershipCluster, node: NodeId, *keys: bytes, **changes: Any) -> Any:
    """Return a node's response, before anything else happens in the cluster."""
    items, epoch = tuple(item(cluster, key) for key in keys), cluster.cores[node].topology.epoch
    request = RegisterGets(REGISTER_GETS, cluster.next_id(), VALUES, items, epoch)
    kernel = cluster.cores[node].kernel
    (effect,) = kernel._handlers[RegisterGets](1, request._replace(**changes), cluster.now(node))
    return effect.message


def build_put(cluster: MembershipCluster, payload: bytes, ttl_ms: int = 0) -> StrongPut:
    change = ANY_VERSION, payload, operation_id(1 << 41, 1, 99), False, ttl_ms
    return StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, KEYS[0], b"", *change)


def test_votes_come_with_or_without_values() -> None:
    cluster = written()
    ballots = accepted(cluster, N1, KEYS[0]), NO_BALLOT
    assert ask(cluster, N1, KEYS[0], b"missing")[2:] == (ballots, (1, 0), (b"v", None), (0, 0))
    assert ask(cluster, N2, KEYS[0], b"missing", wanted=BALLOTS)[2:] == (ballots, (), (), ())


@pytest.mark.parametrize("epoch", [0, 2])
def test_another_epoch_is_refused(epoch: int) -> None:
    assert isinstance(ask(written(), N1, KEYS[0], epoch=epoch), ReplicaRefused)


def test_keys_of_an_unknown_table_have_no_vote() -> None:
    cluster = written()
    known = item(cluster, KEYS[0])
    unknown = known[:2] + b"\0\0\1\0" + known[6:]
    assert isinstance(ask(cluster, N1, keys=(unknown,)), ReplicaRefused)
    assert ask(cluster, N1, keys=(known, unknown)).ballots[1] is None


def test_a_value_that_awaits_a_sync_has_no_vote_and_delays_no_other() -> None:
    cluster = written()
    cluster.feed_message(N1, build_put(cluster, b"new"))
    cluster.deliver()
    votes = ask(cluster, N2, *KEYS[:2])
    assert (votes.ballots[0], votes.payloads) == (None, (None, b"v"))
    cluster.settle()
    assert ask(cluster, N2, *KEYS[:2]).payloads == (b"new", b"v")


def test_an_expired_value_has_no_vote() -> None:
    cluster = written()
    cluster.ask(N1, build_put(cluster, b"lease", 5000))
    assert ask(cluster, N2, KEYS[0]).payloads == (b"lease",)
    cluster.partition_network(N2)  # or the expiry would be decided
    cluster.pass_ms(6000)
    assert ask(cluster, N2, KEYS[0])[2:5] == ((None,), (0,), (None,))


@pytest.mark.compiled
@pytest.mark.slow
def test_a_node_that_lost_its_disk_has_no_vote_on_what_it_lacks_or_has_copied() -> None:
    cluster = written()
    cluster.hold(N1)
    cluster.hold(N2)
    cluster.lose_disk(N3)
    cluster.settle()
    assert ask(cluster, N3, KEYS[0], b"missing").ballots == (None, None)
    cluster.release(N1)
    cluster.release(N2)
    cluster.pass_ms(3000)
    assert accepted(cluster, N3, KEYS[0]) == accepted(cluster, N1, KEYS[0])
    assert ask(cluster, N3, KEYS[0], b"missing").ballots == (None, NO_BALLOT)


def test_a_corrupt_register_has_no_vote_and_is_repaired() -> None:
    cluster = written()
    damage(cluster, N3, KEYS[0])
    votes = ask(cluster, N3, *KEYS[:2])
    assert (votes.ballots[0], votes.payloads) == (None, (None, b"v"))
    cluster.pass_ms(300, step_ms=10)
    assert ask(cluster, N3, KEYS[0]).payloads == (b"v",)
