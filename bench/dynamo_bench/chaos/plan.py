"""The parameters and the result of a chaos run."""

from typing import Literal, NamedTuple

from dynamo.config import Durability
from dynamo_bench.chaos.checks.health import Health
from dynamo_bench.chaos.checks.history import HistoryResult
from dynamo_bench.chaos.checks.verdicts import FinalState, Verdict
from dynamo_bench.chaos.load.windows import FaultStats, OperationTotals, Window
from dynamo_bench.chaos.schedule import FaultSchedule

MAXIMUM_S = 4.0

Network = Literal["proxy", "namespaces"]


class ChaosPlan(NamedTuple):
    schedule: FaultSchedule
    nodes: int = 3
    clients: int = 2
    keys: int = 200
    value_bytes: int = 512
    rate: float | None = None
    """Operations per second; None uses a fraction of the measured maximum."""
    maximum_s: float = MAXIMUM_S
    durability: Durability = "fsync"
    network: Network = "proxy"
    items: int = 0
    """Cold items: written before the load and verified after it."""
    secure: bool = False


class ChaosResult(NamedTuple):
    maximum: float | None
    """Closed-loop operations per second without faults, if measured."""
    rate: float
    windows: list[Window]
    faults: list[FaultStats]
    skipped: list[str]
    """Skipped faults, with reasons."""
    check_result: HistoryResult
    verdicts: list[Verdict]
    totals: OperationTotals
    end: FinalState
    health: Health | None
    """None if a node did not respond."""
