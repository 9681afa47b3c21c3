"""Progress marks expose a disk that has lost writes, and never an intact one."""

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster

from dynamo.repair.recovery.boot import Boot
from dynamo.repair.recovery.progress_marks import EARLIER_MARKS, OWN_MARK, ProgressMarks
from dynamo.repair.recovery.witness_wait import WitnessWait

FIRST = Boot("a", 1, 0, frozenset(), 5)


def start_marking() -> MembershipCluster:
    cluster = MembershipCluster()
    for core in cluster.cores.values():
        core.guard_against_rollback(FIRST)
    cluster.settle()
    return cluster


def write(cluster: MembershipCluster) -> tuple[int, int]:
    cluster.put_ok(N1, b"key", b"value")
    cluster.pass_ms(1500, 250)
    return cluster.cores[N2].marks.get_witnessed(N1)


def restart(cluster: MembershipCluster, times: int) -> ProgressMarks:
    boot = FIRST
    for _ in range(times):
        boot = boot._replace(boot_count=boot.boot_count + 1, history=(*boot.history, boot.number))
        marks = ProgressMarks(cluster.stores[N1], 1000)
        marks.begin(boot)
    return marks


@pytest.mark.parametrize("restarts", [1, 40])
def test_only_a_lost_mark_is_evidence(restarts: int) -> None:
    cluster = start_marking()
    kept, image = write(cluster), cluster.stores[N1].get_meta(OWN_MARK)
    lost = write(cluster)
    cluster.stores[N1].put_meta(OWN_MARK, image)
    marks = restart(cluster, restarts)
    assert (marks.is_rolled_back(kept), marks.is_rolled_back(lost)) == (False, True)
    assert not marks.is_rolled_back((FIRST.number + 1, 99)), "a boot of an older release"


def test_a_process_that_was_reverted_with_its_memory_notices_too() -> None:
    cluster = start_marking()
    boot, count = write(cluster)
    marks = cluster.cores[N1].marks
    assert [marks.is_rolled_back((boot, at)) for at in (count, count + 1)] == [False, True]


def test_unreadable_marks_are_no_evidence() -> None:
    cluster = start_marking()
    mark = write(cluster)
    for name in OWN_MARK, EARLIER_MARKS:
        cluster.stores[N1].put_meta(name, b"\xc1")
    assert not restart(cluster, 1).is_rolled_back(mark)


def test_an_idle_cluster_stops_marking() -> None:
    cluster = start_marking()
    mark = write(cluster)
    cluster.pass_ms(3000, 250)
    assert cluster.cores[N2].marks.get_witnessed(N1) == mark
    assert [core.marks.deadline() for core in cluster.cores.values()] == [None] * 3


@pytest.mark.compiled
@pytest.mark.slow
def test_the_number_of_marks_does_not_grow_with_the_writes() -> None:
    def count_marks(puts_per_step: int) -> int:
        cluster = start_marking()
        for step in range(12):
            for number in range(puts_per_step):
                cluster.put_ok(N1, b"%d %d" % (step, number), b"value")
            cluster.pass_ms(250, 250)
        return cluster.cores[N2].marks.get_witnessed(N1)[1]

    assert 3 <= count_marks(1) == count_marks(20) <= 4


@pytest.mark.parametrize("is_accepted", [True, False])
def test_the_wait_for_a_silent_witness_ends(is_accepted: bool) -> None:
    wait, confirmations = WitnessWait(2000), []
    wait.awaited, wait.on_confirmed = {N2, N3}, lambda: confirmations.append(True)
    wait.advance(set(), 1000)
    if is_accepted:
        wait.record_acceptance(N2)
    assert (wait.deadline(), confirmations) == (3000, [])
    wait.advance(set(), 3000)
    assert (wait.deadline(), bool(confirmations)) == (None, is_accepted)


def test_an_extended_wait_ends_too() -> None:
    wait = WitnessWait(2000)
    wait.awaited, wait.extension_ms = {N2}, 4000
    for now_ms, deadline_ms in (1000, 7000), (3000, 7000), (7000, None):
        wait.advance(set(), now_ms)
        assert wait.deadline() == deadline_ms
