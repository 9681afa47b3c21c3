"""Samples of a node's request rates and latencies."""

from dynamo.metrics import LATENCY_BOUNDS_MS, Metrics
from dynamo_node.observability.traffic import SAMPLES_MAX, TrafficHistory

LATER_S = 1e12


def test_a_sample_covers_only_its_interval() -> None:
    metrics = Metrics()
    history = TrafficHistory(metrics)
    metrics.put_ok.observe(500.0, 99)
    history.record(1, LATER_S)
    metrics.put_ok.observe(3.0, 10)
    metrics.replica_get_ok.observe(0.0, 40)
    metrics.get_failed.observe(1.0, 2)
    metrics.replica_get_failed.observe(1.0, 7)
    history.record(2, LATER_S + 2)
    (sample,) = history.latest(1)
    assert (sample.slot, sample.writes, sample.replica_reads, sample.failures) == (2, 5, 20, 1)
    assert sample.write_latency == ((LATENCY_BOUNDS_MS.index(3.0), 10),)
    assert history.latest(0) == ()


def test_oldest_samples_are_dropped() -> None:
    history = TrafficHistory(Metrics())
    for slot in range(SAMPLES_MAX + 5):
        history.record(slot, LATER_S + slot)
    assert [sample.slot for sample in history.latest(9999)] == list(range(5, SAMPLES_MAX + 5))
