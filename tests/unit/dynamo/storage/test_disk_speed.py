"""A disk counts as fast only while cold gets end quickly."""

import pytest

from dynamo.storage.table.disk_speed import FAST_MS, PROBE_INTERVAL_MS, PROBE_S, DiskSpeed

POLL_S = 0.00002


class Disk:
    def __init__(self) -> None:
        self.now_s = 0.0
        self.speed = DiskSpeed(lambda: self.now_s)

    def read(self, latency_s: float, now_ms: float) -> bool:
        arrival_s = self.now_s + latency_s

        def poll() -> bool:
            self.now_s += POLL_S
            return self.now_s >= arrival_s

        return self.speed.probe(poll, now_ms)


@pytest.mark.parametrize(
    ("latencies_s", "is_fast"),
    [([0.0002], True), ([0.0002, 0.004], True), ([0.001], False), ([0.0002, *[0.001] * 4], False)],
)
def test_the_verdict_follows_the_latencies_and_expires(
    latencies_s: list[float], is_fast: bool
) -> None:
    disk = Disk()
    for number, latency_s in enumerate(latencies_s * 10):
        now_ms = number * PROBE_INTERVAL_MS
        assert disk.read(latency_s, now_ms) == (latency_s < PROBE_S)
    assert disk.speed.is_fast(now_ms) == is_fast
    assert not disk.speed.is_fast(now_ms + FAST_MS)


def test_a_stalled_disk_costs_one_short_probe_per_interval() -> None:
    disk = Disk()
    assert not any(disk.read(60.0, now_ms) for now_ms in range(int(PROBE_INTERVAL_MS)))
    assert PROBE_S < disk.now_s <= PROBE_S + 2 * POLL_S
