"""The quorum page's subprocess."""

import sys
from collections.abc import Sequence

import pytest
from processes.cluster_process import ENVIRONMENT, until

from dynamo.config import TableConfig
from dynamo.metrics import TRANSIT_BOUNDS_MS, Histogram
from dynamo.model.stale_reads import StaleCounts
from dynamo.model.types import NodeId, TableId
from dynamo.operations.load.summary import summarize_staleness
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.reports import Diagnostics, NodeReport, NodeStatus
from dynamo_node.api.console.data.predictions import WORKER, Forecast, Predictor, estimate_staleness
from dynamo_node.api.console.views.charts import chart_staleness

pytestmark = [pytest.mark.slow, pytest.mark.integration]

NAMES = ("n1", "n2", "n3")


@pytest.fixture(autouse=True)
def find_this_checkout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTHONPATH", ENVIRONMENT["PYTHONPATH"])


async def predict(samples: int, command: Sequence[str] = WORKER) -> Forecast:
    """Predict for links of 40 to 50 ms and disks of 1.5 to 2 ms."""
    link, disk = Histogram(TRANSIT_BOUNDS_MS), Histogram(TRANSIT_BOUNDS_MS)
    link.observe(45, samples)
    disk.observe(1.8, samples)
    delays = {"": tuple(disk.cumulative()), **dict.fromkeys(NAMES, tuple(link.cumulative()))}
    node = NodeReport("h:1", NodeStatus("serving"), Diagnostics(delays=delays))
    ring = plan(tuple(Member(NodeId(name), name, "", 1.0) for name in NAMES), 16, 3).ring
    cluster, predictor = (
        ClusterReport(Rings(ring), (), dict.fromkeys(NAMES, node)),
        Predictor(command),
    )
    await until(lambda: predictor.predict(cluster, 3).state != "computing", "a forecast", 90)
    forecast = predictor.predict(cluster, 3)
    await predictor.stop()
    return forecast


async def test_predictions_follow_the_measured_delays() -> None:
    forecast = await predict(500)
    quorums = {(each.r, each.w): each for each in forecast.quorums}
    assert len(quorums) == 9, forecast
    assert 1.5 < quorums[1, 1].write_p50_ms < 2
    assert 80 < quorums[2, 2].read_p50_ms < quorums[3, 3].write_p50_ms < 102
    # Only a read at the write's coordinator is fresh before the write has crossed a link.
    assert quorums[1, 1].p_consistent_at_0 == pytest.approx(1 / 3, abs=0.01)
    assert 45 < quorums[1, 1].t_visibility_999_ms < 50
    assert quorums[2, 2].p_consistent_at_0 == 1
    assert chart_staleness(forecast, 3).names == ("R=1 W=1", "R=1 W=2", "R=2 W=1")
    measured = summarize_staleness(StaleCounts(1, 1, 1), None)
    assert measured
    table = TableConfig("cart", TableId(1), 3, 1, 1)
    shares = [each.modelled for each in estimate_staleness(table, measured, forecast)]
    assert shares == [pytest.approx(2 / 3, abs=0.01), 0, 0, 0]


async def test_too_few_samples() -> None:
    forecast = await predict(7)
    assert (forecast.state, forecast.detail[:6]) == ("too few samples", "only 7")


@pytest.mark.parametrize(
    ("code", "state"),
    [("import no_numpy", "not installed"), ("1 / 0", "failed"), ("print('{')", "failed")],
)
async def test_a_broken_worker_is_explained(code: str, state: str) -> None:
    forecast = await predict(500, (sys.executable, "-S", "-c", code))
    assert forecast.state == state
    assert forecast.detail
