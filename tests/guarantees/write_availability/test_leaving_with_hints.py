"""P2: a leaving member delivers or hands over its hints before it is removed."""

import pytest
from clusters.membership_cluster import MembershipCluster, address_of

from dynamo.membership.reconfiguration.change import LEAVER_TIMEOUT_MS
from dynamo.messages.kv import HINT_PUT, PUT_RESPONSE
from dynamo.model.types import NodeId

KEY = b"alice"


class HintedCluster:
    """Five members; one owner of KEY is down and a fallback node holds its hint."""

    def __init__(self, down: int = 2, *, is_unrelated: bool = False) -> None:
        """`is_unrelated`: the owner is alone in its zone, so no leave gives it a partition."""
        self.cluster = MembershipCluster(5, 32, zones="abcab" if is_unrelated else "")
        partition, self.item = self.cluster.place(KEY)
        ring = self.cluster.cores[NodeId("n1")].topology.ring
        self.owners = ring.preference_list(partition, 3)
        if is_unrelated:
            self.owners = tuple(sorted(self.owners, key=lambda name: name == "n3"))
        self.fallbacks = ring.fallbacks(partition, 3)
        self.down = self.owners[down]
        self.cluster.stop(self.down)
        self.write(b"one")

    def write(self, value: bytes) -> None:
        """Write with W = N."""
        put = self.cluster.put_message(KEY, value)
        answer = self.cluster.ask(self.owners[0], put._replace(w=3))
        assert answer.kind == PUT_RESPONSE, answer

    def hints(self, name: NodeId) -> int:
        return self.cluster.cores[name].kernel.hints.count()

    def list_holders(self) -> list[NodeId]:
        return [name for name in self.cluster.cores if self.hints(name)]

    def request_leave(self, name: NodeId) -> None:
        answer = self.cluster.admin(self.owners[0], "leave", name)
        assert answer is not None
        assert answer.verdict == "won", answer

    @property
    def epoch(self) -> int:
        return self.cluster.cores[self.owners[0]].topology.epoch


@pytest.mark.slow
@pytest.mark.parametrize("is_full", [False, True])
def test_leaver_copies_its_hints_for_a_dead_owner_to_w_nodes_that_stay(is_full: bool) -> None:
    world = HintedCluster(is_unrelated=True)
    holder, other = world.fallbacks
    assert world.list_holders() == [holder]
    world.request_leave(holder)
    for core in world.cluster.cores.values() if is_full else ():
        core.kernel.hints._bytes_max = 0
    world.cluster.pass_ms(5000)
    assert world.epoch == 3, "the leave did not finish"
    assert world.hints(holder) == 1, "a survey of the joint epoch's members could miss it"
    world.cluster.stop(holder)
    assert len(world.list_holders()) == 2
    assert other in world.list_holders(), "sloppy reads ask the fallback nodes"
    world.cluster.start(world.down)
    world.cluster.pass_ms(2000)
    assert world.cluster.stores[world.down].get(world.item) is not None
    assert world.list_holders() == []


@pytest.mark.slow
@pytest.mark.parametrize("remedy", ["room", "owner"])
def test_leave_waits_while_too_few_nodes_can_take_the_hints(
    monkeypatch: pytest.MonkeyPatch, remedy: str
) -> None:
    """Two members refuse the hints, because the leaver sends them as ordinary ones."""
    world = HintedCluster(is_unrelated=True)
    holder, other = world.fallbacks
    world.request_leave(holder)
    monkeypatch.setattr("dynamo.repair.handoff.leaver.HINT_HANDOVER", HINT_PUT)
    for name in world.owners[:2]:
        monkeypatch.setattr(world.cluster.cores[name].kernel.hints, "_bytes_max", 0)
    world.cluster.pass_ms(5000)
    assert world.epoch == 2, "the leave finished too early"
    waiting = world.cluster.cores[other].kernel.status()["change"]["waiting"]
    assert waiting[f"{holder} leaves and hands over its hints"] == 1
    if remedy == "room":
        monkeypatch.undo()
    else:
        world.cluster.start(world.down)
    world.cluster.pass_ms(5000)
    assert world.epoch == 3, "the leave did not finish"


@pytest.mark.parametrize("is_during", [True, False])
def test_a_hint_that_arrives_during_or_after_a_handover_is_owed(is_during: bool) -> None:
    world = HintedCluster()
    hints = world.cluster.cores[world.fallbacks[0]].kernel.hints
    hints.begin_handover(world.down)
    if is_during:
        world.write(b"two")
    hints.finish_handover(world.down)
    if not is_during:
        assert hints.owed() == 0
        world.write(b"two")
    assert hints.owed() == 1


def test_leaving_node_accepts_no_new_hints() -> None:
    world = HintedCluster()
    holder, other = world.fallbacks
    world.request_leave(holder)
    world.cluster.pass_ms(200)
    before = world.hints(holder)
    world.write(b"two")
    assert world.hints(holder) == before == 1
    assert world.hints(other) == 1, "the next fallback node takes the hint"


@pytest.mark.slow
def test_leave_does_not_wait_for_a_dead_member() -> None:
    world = HintedCluster()
    holder = world.fallbacks[0]
    world.cluster.stop(holder)
    world.cluster.start(world.down)
    world.request_leave(holder)
    world.cluster.pass_ms(5000)
    assert world.epoch == 3


@pytest.mark.slow
def test_leave_times_out_on_a_node_that_died_with_hints() -> None:
    """Its last report of pending hints must not block the change forever."""
    world = HintedCluster(down=1)  # The proposer of the final epoch has received that report.
    holder = world.fallbacks[0]
    world.request_leave(holder)
    world.cluster.pass_ms(500)
    assert world.cluster.cores[holder].kernel.hints.owed() == 1
    world.cluster.stop(holder)
    world.cluster.start(world.down)
    world.cluster.pass_ms(LEAVER_TIMEOUT_MS - 1000, step_ms=500)
    assert world.epoch == 2, "it may be restarting"
    world.cluster.pass_ms(3000, step_ms=500)
    assert world.epoch == 3
    assert world.cluster.read(world.owners[0], KEY) == (b"one",)


@pytest.mark.slow
def test_leave_does_not_wait_for_hints_to_a_replaced_owner() -> None:
    """The item's new owners receive the hinted write instead."""
    world = HintedCluster()
    holder, replacement = world.fallbacks[0], NodeId("n6")
    world.request_leave(holder)
    world.cluster.start(replacement, world.cluster.cores[holder].topology)
    dead = (world.down, replacement, "", "", 1.0, *address_of(replacement))
    answer = world.cluster.admin(world.owners[0], "replace", *dead)
    assert answer is not None
    assert answer.verdict == "won", answer
    world.cluster.pass_ms(5000)
    assert world.epoch == 4
    final = world.cluster.cores[world.owners[0]].topology.ring
    assert {holder, world.down}.isdisjoint(member.node for member in final.members)
    partition, _ = world.cluster.place(KEY)
    for owner in final.preference_list(partition, 3):
        assert world.cluster.stores[owner].get(world.item) is not None
