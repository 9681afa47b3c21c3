"""What a cluster takes at most does not depend on how far away it is."""

import pytest

from dynamo_bench.workloads.ladder import Rung, climbed, is_rising


@pytest.mark.parametrize(
    ("latency_s", "in_flight", "most"),
    [(0.001, [64, 256], 8000), (0.2, [256, 1024, 4096], 8000), (1, [256, 1024, 4096], 4096)],
)
async def test_more_are_in_flight_until_the_machines_are_the_limit(
    latency_s: float, in_flight: list[int], most: int
) -> None:
    async def measure(count: int) -> Rung:
        return Rung(count, min(8000, count / latency_s), 1, 0)

    rungs = await climbed(measure, is_far=latency_s > 0.01)
    assert [rung.in_flight for rung in rungs] == in_flight
    assert (rungs[-1].ops_per_s, is_rising(rungs)) == (most, most < 8000)
