"""P5: a rolled-back node is rebuilt even if it restarted several times before meeting a peer."""

import pytest
from simulator.quiet_run import QuietRun


@pytest.mark.slow
@pytest.mark.parametrize("position", [0, -1], ids=["dialer", "acceptor"])
def test_a_restored_image_takes_a_new_incarnation(position: int) -> None:
    run = QuietRun(1)
    machine = run.cluster.machines[run.names[position]]
    machine.kill()
    image = machine.disk.image()
    incarnation = image.identity()[0]
    machine.start()
    run.settle()
    run.write(0, b"not in the image")
    machine.lose_disk(image)
    machine.crash_loop(3)
    machine.start()
    run.settle()
    assert machine.disk.image().identity()[0] != incarnation
