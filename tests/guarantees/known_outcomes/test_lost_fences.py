"""P8: an owner that lacks a fence does not apply a write that was reported as not applied."""

import pytest
from clusters.membership_cluster import CART, KEYS, N1, N2, N3, N4, MembershipCluster
from simulator.quiet_run import QuietRun

from dynamo.coordination.writes.outcomes import NOT_APPLIED
from dynamo.errors import Code
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.messages.batch import BATCH_PUT, BatchPut
from dynamo.messages.kv import OUTCOME_REQUEST, PUT, Failed, OutcomeRequest, Put, PutResponse
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.record import operation_id
from dynamo.ring.joint import Rings
from dynamo.testing.workloads.calls import Calls


def inquiry(put: Put) -> OutcomeRequest:
    return OutcomeRequest(
        OUTCOME_REQUEST, put.id + 10_000, 0, 0, put.table, put.key, b"", put.operation
    )


def fenced_put(cluster: MembershipCluster, key: bytes) -> Put:
    put = cluster.put_message(key, b"late")
    assert cluster.ask(N2, inquiry(put)).state == NOT_APPLIED
    return put


def lose_disk(cluster: MembershipCluster) -> None:
    """Leave n1 connected on an empty disk, with no partition copied yet."""
    cluster.lose_disk(N1)
    cluster.settle()
    assert cluster.cores[N1].kernel.missing_partitions() == cluster.partitions


@pytest.fixture
def stalled_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.repair.recovery.rebuild.SCANS_MAX", 0)
    monkeypatch.setattr("dynamo.repair.recovery.rebuild.IDLE_SCANS_MAX", 0)


@pytest.fixture
def cluster(stalled_copies: None) -> MembershipCluster:
    return MembershipCluster()


def test_a_rolled_back_node_rejects_it_before_meeting_a_peer() -> None:
    run = QuietRun(1)
    calls, answers = Calls(run.cluster, "client"), []
    machine = run.cluster.machines[N1]
    image = machine.disk.image()
    operation = operation_id(machine.clock.wall_ms() << LOGICAL_BITS, 1, 1)
    put = Put(PUT, 1, 0, 0, CART, b"late", b"", None, b"late", operation, w=1)
    put = next(
        put._replace(key=key)
        for key in KEYS
        if machine.name in machine.owners(run.cluster.item(CART, key))
    )

    def ask(request: Put | OutcomeRequest) -> object:
        calls.call(machine.name, request, answers.append, 1000)
        run.pass_until(lambda: bool(answers))
        return answers.pop()

    assert getattr(ask(inquiry(put)), "state", None) == NOT_APPLIED
    for other in run.cluster.machines.values():
        other.kill()
    machine.lose_disk(image)
    machine.start()
    run.world.run_until(run.world.now + 2000)
    assert isinstance(ask(put), Failed)
    fresh = operation_id(machine.clock.wall_ms() << LOGICAL_BITS, 1, 2)
    assert isinstance(ask(put._replace(id=2, operation=fresh)), PutResponse)


def test_a_rebuilding_node_rejects_it(cluster: MembershipCluster) -> None:
    put = fenced_put(cluster, b"key")
    lose_disk(cluster)
    answer = cluster.ask(N1, put)
    assert cluster.read(N2, b"key") == ()
    assert answer.code == Code.WRITE_TOO_OLD


def test_a_rebuilding_node_rejects_it_in_a_batch(cluster: MembershipCluster) -> None:
    put = fenced_put(cluster, b"key")
    lose_disk(cluster)
    write = (put.key, b"", None, put.payload, put.operation, False, 0)
    done = cluster.ask(N1, BatchPut(BATCH_PUT, put.id, 0, 0, CART, (write,), 0, False))
    assert cluster.read(N2, b"key") == ()
    assert Failed(*done.answers[0]).code == Code.WRITE_TOO_OLD


def test_a_joining_node_rejects_it(cluster: MembershipCluster) -> None:
    puts = [fenced_put(cluster, key) for key in KEYS]
    cluster.add(N4)
    cluster.join(N2, N4)
    assert cluster.cores[N4].topology.is_joint
    for put in puts:
        assert isinstance(cluster.ask(N4, put), Failed)
        assert cluster.read(N2, put.key) == ()


def begin_long_join(monkeypatch: pytest.MonkeyPatch) -> MembershipCluster:
    """Keep n4 joining until the patch is undone."""
    monkeypatch.setattr(RingChange, "is_ready", lambda *_: False)
    cluster = MembershipCluster()
    cluster.add(N4)
    cluster.join(N2, N4)
    cluster.pass_ms(3000)
    return cluster


def list_fenced(cluster: MembershipCluster) -> list[Put]:
    puts = [cluster.put_message(key, b"late") for key in KEYS]
    return [put for put in puts if cluster.ask(N2, inquiry(put)).state == NOT_APPLIED]


@pytest.mark.slow
@pytest.mark.parametrize("is_asked", [True, False])
def test_a_node_that_gains_the_item_later_rejects_it(
    monkeypatch: pytest.MonkeyPatch, is_asked: bool
) -> None:
    """A member of a region that the table does not use is not asked either."""
    cluster = begin_long_join(monkeypatch)
    if not is_asked:
        monkeypatch.setattr(Rings, "non_owners", Rings.fallbacks)
    puts = list_fenced(cluster)
    assert puts
    monkeypatch.undo()
    cluster.pass_ms(3000)
    monkeypatch.setattr("dynamo.repair.recovery.rebuild.SCANS_MAX", 0)
    monkeypatch.setattr("dynamo.repair.recovery.rebuild.IDLE_SCANS_MAX", 0)
    monkeypatch.setattr(RingChange, "is_ready", lambda *_: False)
    assert cluster.admin(N1, "leave", N2).verdict == "won"
    cluster.pass_ms(100)
    for put in puts:
        assert isinstance(cluster.ask(N4, put), Failed)
        assert cluster.read(N1, put.key) == ()


@pytest.mark.slow
def test_the_outcome_is_unknown_without_a_joining_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """It coordinates writes while no owner is reachable, also of partitions that do not move."""
    cluster = begin_long_join(monkeypatch)
    cluster.stop(N4)
    assert not list_fenced(cluster)


@pytest.mark.usefixtures("stalled_copies")
def test_other_writes_succeed_through_every_node_during_a_rebuild() -> None:
    four = MembershipCluster(4)
    four.lose_disk(N1)
    four.settle()
    for node in four.cores:
        for key in KEYS:
            four.put_ok(node, key, b"value")


def test_two_rebuilding_owners_do_not_forward_in_a_loop(cluster: MembershipCluster) -> None:
    put = fenced_put(cluster, b"key")
    cluster.stop(N3)
    cluster.lose_disk(N2)
    lose_disk(cluster)
    assert cluster.ask(N1, put).code == Code.NOT_SERVING
