"""Retries gRPC calls to a shop whose processes are being killed."""

import asyncio
import time
from collections import Counter
from random import Random
from typing import Any

import grpc
import grpc.aio

from dynamo_bench.harness.cluster import CannotMeasure

CALL_S = 5.0
PAUSE_S = 0.3
"""Mean pause between attempts."""
RETRYABLE = (
    grpc.StatusCode.ABORTED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.UNAVAILABLE,
)
OPTIONS = [
    ("grpc.enable_retries", 0),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.lb_policy_name", "round_robin"),
]


class RetryTimeout(CannotMeasure):
    """No attempt succeeded before the deadline."""


class Retrier:
    """Retries calls until a shared deadline and counts transient failures."""

    def __init__(self, rng: Random, pause_s: float = PAUSE_S) -> None:
        self._rng, self._pause_s = rng, pause_s
        self.until = float("inf")
        """Deadline on the monotonic clock."""
        self.failures: Counter[str] = Counter()

    @property
    def is_near_deadline(self) -> bool:
        return time.monotonic() > self.until - 2 * CALL_S

    async def call(self, method: Any, request: Any) -> Any:
        """Raises RetryTimeout, or AioRpcError for a status that is not retryable."""
        while time.monotonic() < self.until:
            try:
                return await method(request, timeout=CALL_S)
            except grpc.aio.AioRpcError as error:
                if error.code() not in RETRYABLE:
                    raise
                self.failures[error.code().name] += 1
            await asyncio.sleep(self._rng.uniform(0, 2 * self._pause_s))
        raise RetryTimeout("the shop did not recover before the deadline")


def channel(address: str) -> grpc.aio.Channel:
    """Open a channel that reconnects quickly."""
    return grpc.aio.insecure_channel(address, options=OPTIONS)
