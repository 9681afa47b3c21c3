"""`dynamo-bench growth` reports the busiest node's cost per successful call, and the gain."""

from types import SimpleNamespace

import pytest

from dynamo_bench.performance.suites.growth.callers import Call, make_call
from dynamo_bench.performance.suites.growth.command import build_gain_table
from dynamo_bench.performance.suites.growth.costs import Costs, CpuTimes, Usage, compute_busiest_us
from dynamo_client import DynamoError


def test_the_busiest_node_is_chosen_after_subtracting_each_idle_cost():
    quiet, burst = CpuTimes([4.0, 1.0, 1.0], 10.0), CpuTimes([9.0, 9.0, 9.0], 10.0)
    idle = [burst, quiet, quiet]
    assert compute_busiest_us(CpuTimes([3.0, 2.5, 1.0], 5.0), idle, calls=1000) == 2000
    assert compute_busiest_us(CpuTimes([0.1, 0.1, 0.1], 5.0), idle, calls=1000) == 0


def test_the_gain_compares_the_smallest_cluster_with_the_largest():
    sizes = {3: {"put": 900, "get": 5}, 6: {"put": 500, "get": 2}, 12: {"put": 300, "get": 0}}
    table = build_gain_table([Costs(size, False, Usage(0, 0), {}, sizes[size]) for size in sizes])
    rows = list(zip(*(column.cells for column in table.columns), strict=True))
    assert rows == [("put", "900", "500", "300", "3.0"), ("get", "5", "2", "0", "")]
    assert "4.0" in table.caption


@pytest.mark.parametrize("verb", ["get", "put"])
def test_a_batch_with_a_failed_item_is_not_counted(verb):
    table = SimpleNamespace(**{f"batch_{verb}": lambda _: [b"", DynamoError("refused")]})
    client = SimpleNamespace(table=lambda _: table)
    with pytest.raises(DynamoError):
        make_call(client, Call(verb, items=2, per_s=1), [b"a", b"b"], b"value")
