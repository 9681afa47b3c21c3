"""What a user asks of `tune`."""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo.operations.load.summary import Staleness
from dynamo_bench.tuning.live.demand import Demand
from dynamo_bench.tuning.live.sizing import TrialPlan
from dynamo_bench.tuning.requirements import Requirements
from dynamo_bench.tuning.traffic import TrafficSummary


class Question(NamedTuple):
    table: str
    requirements: Requirements
    demand: Demand = Demand()
    counts: Sequence[int] | None = None
    """The replication factors to consider; None lets the table and the cluster decide."""
    users: str | None = None
    strong: bool = False
    trial: TrialPlan | None = None
    measured: Staleness | None = None
    """The staleness of the table's real traffic."""
    nodes: int | None = None
    zones: int | None = None
    """With `nodes`, a layout to assume in place of the cluster's."""
    rehearsal_s: float | None = None
    """The length of each phase of a rehearsal; None for none."""

    @property
    def traffic(self) -> TrafficSummary:
        return self.demand.traffic
