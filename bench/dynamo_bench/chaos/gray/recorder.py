"""Runs an open-loop load, and summarizes any period of it."""

import asyncio
import gc
import math
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import cycle
from random import Random
from typing import Any, NamedTuple

from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.clients import Reply

ALL = "all"
PATIENCE_S = 15.0
"""A request that takes longer has failed. Every client's own timeout is shorter."""
EXAMPLE_CHARS_MAX = 300

Request = Callable[[], Awaitable[object]]
Requests = Mapping[str, Mapping[str, Request]]
"""By interface, and then by name."""


class Summary(NamedTuple):
    """Latency counts from the scheduled start, for failed requests too."""

    requests: int
    p99_ms: float
    p999_ms: float
    errors: dict[str, int]
    first_error: str = ""

    @property
    def failed(self) -> int:
        return sum(self.errors.values())


class Sample(NamedTuple):
    due_s: float
    interface: str
    request: str
    latency_ms: float
    error: str = ""
    message: str = ""


class Recorder:
    def __init__(self, requests: Requests, rate: float) -> None:
        """Each interface gets `rate` requests a second."""
        self._requests, self._rate = requests, rate
        self._samples: list[Sample] = []
        self._in_flight: set[float] = set()
        self._is_paused = False

    async def pause(self) -> None:
        self._is_paused = True

    async def resume(self) -> None:
        self._is_paused = False

    async def run(self) -> None:
        """Send requests until cancelled."""
        gc.freeze()  # A full collection would stall the load for tens of milliseconds.
        await asyncio.gather(*map(self._load, self._requests))

    async def summarize(self, periods: Mapping[str, Sequence[float]]) -> Reply:
        """Return each period's summaries: of ALL, each interface and each `interface: request`.

        A period is two times of `time.monotonic`. Earlier samples are then forgotten.
        """
        last_s = max(end_s for _, end_s in periods.values())
        while min(self._in_flight, default=math.inf) < last_s:
            await asyncio.sleep(0.01)
        samples = self._samples
        self._samples = [each for each in samples if each.due_s >= last_s]
        return {
            name: summarize_groups([each for each in samples if begin_s <= each.due_s < end_s])
            for name, (begin_s, end_s) in periods.items()
        }

    async def _load(self, interface: str) -> None:
        requests, rng = self._requests[interface], Random(interface)
        names = cycle(rng.sample(list(requests), len(requests)))

        async def send(due_s: float) -> None:
            if self._is_paused:
                return
            name, failure = next(names), ("", "")
            self._in_flight.add(due_s)
            try:
                async with asyncio.timeout(due_s + PATIENCE_S - time.monotonic()):
                    await requests[name]()
            except Exception as error:  # each client library has its own error types
                failure = type(error).__name__, " ".join(str(error).split())[:EXAMPLE_CHARS_MAX]
            self._in_flight.discard(due_s)
            latency_ms = (time.monotonic() - due_s) * 1000
            self._samples.append(Sample(due_s, interface, name, latency_ms, *failure))

        starts = arrivals(rng, self._rate, math.inf)
        await open_loop(send, starts, time.monotonic(), time.monotonic)


def summarize_groups(samples: Sequence[Sample]) -> dict[str, Summary]:
    groups: dict[str, list[Sample]] = defaultdict(list)
    for sample in samples:
        for group in (ALL, sample.interface, f"{sample.interface}: {sample.request}"):
            groups[group].append(sample)
    return {group: _summarize(members) for group, members in groups.items()}


def parse_summaries(reply: Mapping[str, Any]) -> dict[str, dict[str, Summary]]:
    """Restore the result of `summarize` from JSON."""
    return {
        period: {group: Summary(*fields) for group, fields in groups.items()}
        for period, groups in reply.items()
    }


def _summarize(samples: Sequence[Sample]) -> Summary:
    latencies = sorted(each.latency_ms for each in samples)
    p99_ms, p999_ms = (round(latencies[math.ceil(len(samples) * q) - 1], 1) for q in (0.99, 0.999))
    failed = [each for each in samples if each.error]
    first = ""
    if failed:
        _, interface, request, _, error, message = min(failed)
        first = f"{interface} {request}: {error}: {message}"
    return Summary(len(samples), p99_ms, p999_ms, Counter(each.error for each in failed), first)
