"""Predict each quorum's latency and staleness from the cluster's delays, in a subprocess.

The model needs numpy and a second of CPU, so it stays out of the node's process. `WORKER` reads one
JSON object from stdin and writes one to stdout.
"""

import asyncio
import os
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import Literal

import msgspec
from msgspec import Struct

from dynamo.config import TableConfig
from dynamo.model.stale_reads import (
    AGES_MS,
    SAMPLES_MIN,
    TOO_FEW_SAMPLES,
    StaleShare,
    is_never_stale,
    weigh_evidence,
)
from dynamo.model.types import PartitionId
from dynamo.operations.load.summary import Staleness
from dynamo.ring.joint import Rings
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.process.child import describe_exit, python_command

WORKER = python_command("dynamo.toolkit.staleness.worker")
TIMEOUT_S = 60.0
KEEP_S = 60.0
"""How long a prediction is shown before the next is computed."""
RETRY_S = 10.0


class QuorumPrediction(Struct, frozen=True):
    """One R and W (dynamo.toolkit.staleness.wars.Prediction)."""

    r: int
    w: int
    read_p50_ms: float
    read_p999_ms: float
    write_p50_ms: float
    write_p999_ms: float
    p_consistent_at_0: float
    t_visibility_999_ms: float
    stale_shares: tuple[float, ...]
    """The share of stale reads at each of `Forecast.ages_ms`."""
    stale_by_age: tuple[float, ...] = ()
    """The same at each of AGES_MS, which may lie beyond the end of that curve."""


class Forecast(Struct, frozen=True):
    """The predictions for one N, or the `detail` of why there are none."""

    state: Literal["ready", "computing", "not installed", "too few samples", "incomplete", "failed"]
    detail: str = ""
    trials: int = 0
    ages_ms: tuple[float, ...] = ()
    quorums: tuple[QuorumPrediction, ...] = ()


class StalenessSummary(Struct, frozen=True):
    """A table's staleness at one age. The model knows of no faults, so it comes second."""

    figure: str
    """What the quorums guarantee or the nodes measured."""
    source: str = ""
    modelled: float | None = None


def estimate_staleness(
    table: TableConfig, measured: Staleness, forecast: Forecast | None
) -> list[StalenessSummary]:
    """Return the summary for each age. `forecast` is for the table's N."""
    quorums = forecast.quorums if forecast and not is_never_stale(table) else ()
    shares = next((at.stale_by_age for at in quorums if (at.r, at.w) == (table.r, table.w)), ())
    modelled = dict(zip(AGES_MS, shares, strict=False))
    writes = {each.age_ms: each for each in measured.after_write}

    def summarize(gets: StaleShare) -> StalenessSummary:
        write, share = writes.get(gets.age_ms), modelled.get(gets.age_ms)
        bound = write.high if write and measured.write_samples >= SAMPLES_MIN else None
        estimate = weigh_evidence(
            0.0 if bound is None else inf,  # either loses to any measurement
            is_guaranteed=is_never_stale(table),
            is_present=True,
            gets=gets if measured.samples >= SAMPLES_MIN else None,
            bound=bound,
        )
        if estimate.source != "model":
            return StalenessSummary(estimate.describe_share(), estimate.source, share)
        if gets.share or (write and write.share):
            return StalenessSummary("some", TOO_FEW_SAMPLES, share)
        return StalenessSummary(TOO_FEW_SAMPLES, "", share)

    return [*map(summarize, measured.by_age)]


def select_region(cluster: ClusterReport, region: str) -> ClusterReport:
    """Return one region as a cluster of its own, with the tables whose quorums lie within it."""
    ring = next(at for at in cluster.rings.both if region in dict(at.slots)).of_region(region)
    tables = [
        table
        for table in cluster.tables
        if region in dict(table.regions) and (len(table.regions) == 1 or not table.is_global)
    ]
    nodes = {str(member.node): cluster.nodes[member.node] for member in ring.members}
    return ClusterReport(Rings(ring), tables, nodes)


class Predictor:
    """Runs one worker at a time, however many pages ask, and keeps its result for a while."""

    def __init__(self, command: Sequence[str] = WORKER) -> None:
        self._command = command
        self._results: dict[int, tuple[float, Forecast]] = {}
        """By N: the loop time at which a forecast becomes outdated, and the forecast."""
        self._task: asyncio.Task[None] | None = None

    def predict(self, cluster: ClusterReport, n: int) -> Forecast:
        """Return the latest forecast at once, and start a new one if it is outdated."""
        if silent := [name for name, node in cluster.nodes.items() if not node.diagnostics.delays]:
            return Forecast("incomplete", ", ".join(silent))
        outdated_s, forecast = self._results.get(n, (0.0, Forecast("computing")))
        if asyncio.get_running_loop().time() >= outdated_s and (
            self._task is None or self._task.done()
        ):
            ring = cluster.rings.ring
            request = {
                "delays": {name: node.diagnostics.delays for name, node in cluster.nodes.items()},
                "owners": [
                    ring.preference_list(PartitionId(at), n) for at in range(ring.partitions)
                ],
            }
            self._task = asyncio.create_task(self._update(n, msgspec.json.encode(request)))
        return forecast

    async def stop(self) -> None:
        """End the worker, if one is running."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _update(self, n: int, request: bytes) -> None:
        try:
            forecast = await self._run_worker(request)
        except TimeoutError:
            forecast = Forecast("failed", f"it did not finish in {TIMEOUT_S:.0f} s")
        except (OSError, msgspec.DecodeError) as error:
            forecast = Forecast("failed", str(error))
        keep_s = KEEP_S if forecast.state in ("ready", "not installed") else RETRY_S
        self._results[n] = asyncio.get_running_loop().time() + keep_s, forecast

    async def _run_worker(self, request: bytes) -> Forecast:
        pipe, environment = asyncio.subprocess.PIPE, {**os.environ, "OMP_NUM_THREADS": "1"}
        worker = await asyncio.create_subprocess_exec(
            *self._command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment
        )
        try:
            async with asyncio.timeout(TIMEOUT_S):
                output, errors = await worker.communicate(request)
        finally:
            with suppress(ProcessLookupError):
                worker.kill()
            status = await worker.wait()
        if status:
            last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]
            if "No module named" in last_line:
                return Forecast("not installed", last_line)
            return Forecast("failed", last_line or describe_exit(status))
        return msgspec.json.decode(output, type=Forecast)
