"""A joining node votes on strong items, although it may have lost a disk in its joint epoch."""

from collections.abc import Callable
from typing import Any

import pytest
from clusters.membership_cluster import N1, N5, MembershipCluster
from clusters.strong_registers import KEYS, LEDGER, item

from dynamo.membership.reconfiguration.change import RingChange
from dynamo.membership.reconfiguration.epochs import EpochPaxos
from dynamo.messages.kv import FAILED
from dynamo.messages.strong import (
    ACCEPT_REQUEST,
    STRONG_GET,
    STRONG_PUT,
    STRONG_RESPONSE,
    StrongGet,
    StrongPut,
)
from dynamo.model.keys import partition_of_key
from dynamo.model.types import NodeId
from dynamo.strong.catch_up import RegisterCatchUp
from dynamo.strong.register import ANY_VERSION
from dynamo.testing.cluster.in_memory import Envelope

pytestmark = pytest.mark.slow


class Join(MembershipCluster):
    """n5 joins four members and takes over `key` from `former`, once `may_finish` is set."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.is_delayed: Callable[[Envelope], bool] = lambda _: False
        self.delayed: list[Envelope] = []
        self.may_finish, is_ready = False, RingChange.is_ready
        monkeypatch.setattr(RingChange, "is_ready", lambda *a: self.may_finish and is_ready(*a))
        monkeypatch.setattr(RegisterCatchUp, "copy", lambda *_: False)
        super().__init__(4, 32)
        self.add(N5)
        assert self.join(N1, N5).verdict == "won"
        self.pass_ms(200)
        self.joint = self.cores[N1].topology
        for key in KEYS:
            old, new = self.joint.owners(partition_of_key(item(self, key)), 3)
            if N5 in new:
                self.key, self.staying = key, [node for node in old if node in new]
                (self.former,) = {*old} - {*new}
                (self.bystander,) = {*self.joint.ring.names} - {*old}
                return
        raise AssertionError("no key moves")

    def receive(self, envelope: Envelope) -> bool:
        if self.is_delayed(envelope):
            self.delayed.append(envelope)
            return False
        return super().receive(envelope)

    def build_put(self) -> StrongPut:
        operation = self.put_message(b"", b"").operation
        fields = LEDGER, self.key, b"", ANY_VERSION, b"new", operation
        return StrongPut(STRONG_PUT, self.next_id(), 0, 0, *fields)

    def get_item(self, node: NodeId) -> Any:
        return self.ask(node, StrongGet(STRONG_GET, self.next_id(), 0, 0, LEDGER, self.key, b""))


def test_it_completes_the_new_majority(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Join(monkeypatch)
    cluster.stop(cluster.staying[0])
    assert cluster.ask(cluster.bystander, cluster.build_put()).kind == STRONG_RESPONSE
    assert cluster.get_item(cluster.former).payload == b"new"


@pytest.mark.parametrize("votes_last", [True, False])
def test_a_vote_from_its_lost_disk_decides_nothing(
    votes_last: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old owners accept only after its next incarnation has copied them."""
    cluster = Join(monkeypatch)
    cluster.cores[N5].kernel.components._acceptors._is_joining = votes_last
    cluster.is_delayed = lambda each: each.message.kind == ACCEPT_REQUEST and each.to != N5
    put, (informed, uninformed) = cluster.build_put(), cluster.staying
    assert cluster.ask(cluster.bystander, put) is None
    cluster.lose_disk(N5)
    cluster.pass_ms(900, step_ms=5)
    assert not cluster.cores[N5].reconfiguration.lacking()

    cluster.is_delayed = lambda _: False
    cluster.wires += [each for each in cluster.delayed if each.to != uninformed]
    cluster.settle()
    assert cluster.answers[put.id].kind == STRONG_RESPONSE
    cluster.may_finish = True
    cluster.pass_ms(1000)
    assert not cluster.cores[N5].topology.is_joint
    cluster.stop(informed)
    assert cluster.get_item(N5).payload == (b"new" if votes_last else None)


def test_it_abstains_if_its_lost_disk_may_have_had_the_final_epoch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = Join(monkeypatch)
    monkeypatch.setattr(EpochPaxos, "_on_accepted", lambda *_: [])  # decided, but nobody knows
    cluster.may_finish = True
    cluster.pass_ms(3000)
    assert all(cluster.cores[each].reconfiguration._epochs.has_voted for each in cluster.staying)
    cluster.lose_disk(N5)
    cluster.pass_ms(200)
    assert cluster.cores[N5].topology == cluster.joint
    cluster.stop(cluster.staying[0])
    assert cluster.ask(cluster.bystander, cluster.build_put()).kind == FAILED
