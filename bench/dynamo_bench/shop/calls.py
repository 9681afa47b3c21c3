"""Calls of a shop whose processes die: the same request again until there is an answer."""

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
"""On average, between two attempts."""
PASSING = (
    grpc.StatusCode.ABORTED,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED,
    grpc.StatusCode.UNAVAILABLE,
)
"""With these the same request may go well a moment later."""
OPTIONS = [("grpc.enable_retries", 0), ("grpc.max_reconnect_backoff_ms", 1000)]


class GaveUp(CannotMeasure):
    """There was no answer in time."""


class Patience:
    """How long callers go on, and what stood in their way."""

    def __init__(self, chance: Random, pause_s: float = PAUSE_S) -> None:
        self._chance, self._pause_s = chance, pause_s
        self.until = float("inf")
        """By the monotonic clock."""
        self.failures: Counter[str] = Counter()

    @property
    def is_short(self) -> bool:
        """Whether one more call may be the last."""
        return time.monotonic() > self.until - 2 * CALL_S

    async def asked(self, method: Any, request: Any) -> Any:
        """The answer. Raises GaveUp, and AioRpcError if waiting would not help."""
        while time.monotonic() < self.until:
            try:
                return await method(request, timeout=CALL_S)
            except grpc.aio.AioRpcError as error:
                if error.code() not in PASSING:
                    raise
                self.failures[error.code().name] += 1
            await asyncio.sleep(self._chance.uniform(0, 2 * self._pause_s))
        raise GaveUp("the shop did not answer again in time")


def channel(address: str) -> grpc.aio.Channel:
    """A connection that is soon made again."""
    return grpc.aio.insecure_channel(address, options=OPTIONS)
