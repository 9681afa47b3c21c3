"""Bounds of the web console."""

from bounds.bound import Bound

CONSOLE: tuple[Bound, ...] = (
    Bound(
        "traffic samples kept for each node",
        ("dynamo_node.observability.traffic:SAMPLES_MAX",),
        "the oldest are dropped",
        "",
        "unit/dynamo_node/test_traffic_history.py::test_oldest_samples_are_dropped",
    ),
)
