"""Disk faults take effect, and the cluster recovers from them."""

import pytest
from simulator.quiet_run import QuietRun

from dynamo.testing.checkers.convergence import list_corrupt_records
from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.network import Episode


def start_fault(faults: DiskFaults, kind: str) -> Episode:
    """Retry until the fault picks a machine on which it is possible."""
    for _ in range(1000):
        if (episode := getattr(faults, kind)()) is not None:
            return episode  # type: ignore[no-any-return]
    raise AssertionError(f"no machine can have {kind}")


def start_filled_cluster(seed: int) -> tuple[QuietRun, DiskFaults]:
    """Write to every table, then restart each node to force a checkpoint."""
    run = QuietRun(seed)
    for number in range(8):
        run.write(number, b"payload %d" % number)
    for machine in run.cluster.machines.values():
        machine.stop()
        run.pass_until(lambda machine=machine: machine.process is None)  # type: ignore[misc]
        machine.start()
    run.settle()
    return run, DiskFaults(run.cluster)


@pytest.mark.slow
def test_full_disk_refuses_puts_until_healed() -> None:
    run, faults = start_filled_cluster(1)
    ends = [start_fault(faults, "full_disk")[1] for _ in range(40)]
    run.world.run_until(run.world.now + 300.0)
    stores = [machine.process.store for machine in run.cluster.machines.values() if machine.process]
    assert {store.engine.refusal() for store in stores} == {"disk full"}
    for heal in ends:
        heal()
    run.world.run_until(run.world.now + 300.0)
    assert {store.engine.refusal() for store in stores} == {None}
    run.write(0, b"again")


def test_corrupt_record_is_repaired_when_read() -> None:
    run, faults = start_filled_cluster(2)
    start_fault(faults, "damaged_value")
    ((node, key),) = list_corrupt_records(run.cluster)
    assert not run.cluster.machines[node].is_intact()
    assert faults.damaged_value() is faults.lost_disk() is faults.old_image() is None
    run.scenario.clients[0].probe_replica(node, key)
    run.pass_until(lambda: not list_corrupt_records(run.cluster))
    assert run.cluster.machines[node].is_intact()


@pytest.mark.slow
def test_rolled_back_disk_is_detected_and_rebuilt() -> None:
    run, faults = start_filled_cluster(3)
    assert all(faults.old_image() is None for _ in range(100)), "no peer knows a later start"
    run.write(1, b"after the images")
    for machine in run.cluster.machines.values():
        machine.kill()
        machine.start()
    run.settle()
    run.world.run_until(run.world.now + 300.0)
    _, start = start_fault(faults, "old_image")
    (old,) = [machine for machine in run.cluster.machines.values() if machine.disk.is_rolled_back]
    assert not old.is_intact()
    start()
    run.pass_until(old.is_intact)
    run.settle()
    assert not old.disk.is_rolled_back
