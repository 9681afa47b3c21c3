"""Collects the lags of a node's background jobs, and its data's growth."""

import asyncio
import os
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from statistics import linear_regression
from typing import Any, NamedTuple, Self

from dynamo.errors import StorageFailed
from dynamo.toolkit.health.reports import GROWTH_WINDOW_S, Backlogs, JobLag
from dynamo_node.runtime.node import Node

INTERVAL_S = 10.0
SAMPLES_MAX = int(GROWTH_WINDOW_S / INTERVAL_S) + 2
SAMPLES_MIN = 3
TREND_SAMPLES = 6
"""A lag is growing if it exceeds the one of this many samples ago."""


class _Sample(NamedTuple):
    at_s: float
    stored_bytes: int
    lags_s: dict[str, float]


def read_lags_s(node: Node, status: Mapping[str, Any]) -> dict[str, float]:
    """Return the lag of each job. `status` is that of the node's kernel."""
    lags_ms = _select({**status, **status["disk"]}, "_lag_ms")
    lags_s = {name: lag_ms / 1000 for name, lag_ms in lags_ms.items()}
    engine = getattr(node, "transactions", None)  # the node listens before it has one
    if engine is not None and engine.upkeep is not None:
        upkeep = _select(engine.measure_lag()._asdict(), "_lag_seconds")
        lags_s["transactional_expiry"] = upkeep.pop("expiry")
        lags_s |= upkeep
    return lags_s


def _select(values: Mapping[str, Any], suffix: str) -> dict[str, float]:
    return {key.removesuffix(suffix): values[key] for key in values if key.endswith(suffix)}


class BacklogHistory:
    """Samples a node within its context."""

    def __init__(self, node: Node) -> None:
        self._node, self._loop = node, asyncio.get_running_loop()
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES_MAX)
        self._device = 0
        with suppress(OSError):  # a node that keeps its data in memory has no directory
            self._device = os.stat(node.config.node(node.me).data).st_dev

    def __enter__(self) -> Self:
        self._timer = self._loop.call_later(INTERVAL_S, self._sample)
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()

    def read(self) -> Backlogs:
        """Return the current lags, with the trends of the recent samples."""
        samples = list(self._samples)
        earlier = samples[-TREND_SAMPLES:][0].lags_s if samples else {}
        jobs = {
            name: JobLag(lag_s, is_growing=lag_s > earlier.get(name, lag_s))
            for name, lag_s in read_lags_s(self._node, self._node.kernel.measure_lags()).items()
        }
        if len(samples) < SAMPLES_MIN:
            return Backlogs(jobs, device=self._device)
        times_s = [each.at_s for each in samples]
        growth = linear_regression(times_s, [each.stored_bytes for each in samples]).slope
        return Backlogs(jobs, growth, times_s[-1] - times_s[0], self._device)

    def _sample(self) -> None:
        self._timer = self._loop.call_later(INTERVAL_S, self._sample)
        node = self._node
        with suppress(StorageFailed):  # the storage driver reports it
            status = node.kernel.measure_lags()
            # The table grows only at checkpoints, which can be further apart than all samples.
            size = status["disk"].get("used_bytes", 0) + node.engine.figures().memory_bytes
            self._samples.append(_Sample(self._loop.time(), size, read_lags_s(node, status)))
