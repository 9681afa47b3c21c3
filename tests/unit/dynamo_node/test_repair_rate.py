"""The repair ratio and its alarm."""

from dynamo.metrics import Metrics
from dynamo_node.observability.repair_rate import REPAIRS_MIN, WINDOW_S, RepairRate


class World:
    """Metrics with a manual clock."""

    def __init__(self) -> None:
        self.metrics, self.now_s = Metrics(), 100.0
        self.rate = RepairRate(self.metrics, lambda: self.now_s)

    def second(self, served: int, repaired: int) -> tuple[float, bool]:
        """Simulate one second of load and measure."""
        self.now_s += 1
        for _ in range(served):
            self.metrics.replica_put_ok.count_instant()
        self.metrics.hints_kept += repaired
        return self.rate.measure()


def test_a_healthy_node_raises_no_alarm() -> None:
    world = World()
    readings = [world.second(served=1000, repaired=second % 2) for second in range(100)]
    assert all(not alarm for _, alarm in readings)
    assert readings[-1][0] == 0.0005


def test_alarm_rises_and_clears() -> None:
    world = World()
    for _ in range(30):
        assert world.second(1000, 0) == (0.0, False)
    assert [world.second(1000, 50)[1] for _ in range(3)] == [True] * 3
    readings = [world.second(1000, 0) for _ in range(int(WINDOW_S))]
    assert readings[0][1]
    assert readings[-1] == (0.0, False)


def test_few_repairs_raise_no_alarm() -> None:
    world = World()
    assert world.second(0, REPAIRS_MIN - 1) == (REPAIRS_MIN - 1, False)
    assert world.second(0, 1) == (REPAIRS_MIN, True)


def test_the_window_has_a_bound() -> None:
    world = World()
    for _ in range(500):
        world.now_s -= 0.9  # ten scrapes a second
        world.second(1, 0)
    assert len(world.rate._samples) <= WINDOW_S + 2
