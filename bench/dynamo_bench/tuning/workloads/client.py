"""A workload client process, controlled by `dynamo_bench.tuning.workloads.driver`.

fill(in_flight)                        write this process's share of the items
prefetch(in_flight)                    read the contexts of the other items
work(begin, warm_up_s, seconds, ...)   closed loop (in_flight), open loop (rate) or replay
"""

import asyncio
import sys
import time
from collections import Counter, deque
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random
from zlib import crc32

import numpy as np

from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.clients import Reply
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.load_process import Spec, run_load_process
from dynamo_bench.harness.measure import closed_loop
from dynamo_bench.harness.retail.dataset import BadRetailFile
from dynamo_bench.harness.workloads.actions import Action, generate_actions
from dynamo_bench.harness.workloads.mixes import REPLAY
from dynamo_bench.tuning.workloads.items import Items, SiblingItems, open_items
from dynamo_bench.tuning.workloads.load_client import LatencyRecorder, LoadClient
from dynamo_bench.tuning.workloads.trace import BadTrace, build_profile, initial_items, pace_trace
from dynamo_client import DynamoError, connect

CONNECT_MS = 10_000
CONTEXTS_MAX = 20_000
"""Remembered for a workload from a file, which may have any number of keys."""


class Commands:
    def __init__(self, items: Items, spec: Spec) -> None:
        """`spec` holds the LoadPlan fields plus `process` and `processes`."""
        self._client = LoadClient(items, LatencyRecorder(0, 0))
        self._process, self._processes = spec["process"], spec["processes"]
        self._random = Random(f"{spec['seed']} {self._process}")
        self._file = Path(spec["file"]) if spec["file"] else None
        self._waiting = deque[Action]()
        """Trace actions that are due."""
        self._prefix, self._is_replay = spec["key_prefix"].encode(), spec["workload"] == REPLAY
        window_s = spec["warm_up_s"] + spec["seconds"]
        self._read_window = partial(
            pace_trace, self._file, window_s, spec["speed_up"], spec["rate"]
        )
        if self._is_replay:
            self._list_items: Callable[[], Iterator[Action]] = lambda: initial_items(
                self._add_prefix(action) for _, action in self._read_window()
            )
            self._actions: Iterator[Action] = iter(self._waiting.popleft, None)
            return
        profile_args = spec["keys"], spec["value_bytes"], spec["distribution"], self._file
        profile = build_profile(spec["workload"], *profile_args)
        self._list_items = lambda: (
            self._add_prefix(profile.action("update", at)) for at in range(len(profile.sizes))
        )
        random = np.random.default_rng(self._random.getrandbits(64))
        actions = generate_actions(profile, self._process, self._processes, random)
        self._actions = map(self._add_prefix, actions) if self._prefix else actions

    async def fill(self, in_flight: int) -> Reply:
        totals = Counter[str](keys=0, bytes=0)

        def list_share() -> Iterator[Action]:
            for number, item in enumerate(self._list_items()):
                totals.update(keys=1, bytes=item.size)
                if number % self._processes == self._process - 1:
                    yield item

        await for_each(list_share(), self._client.fill, in_flight=in_flight)
        return dict(totals)

    async def prefetch(self, in_flight: int) -> None:
        """Cache contexts, so that a measured write never has to read first."""
        if isinstance(items := self._client.items, SiblingItems):
            others = (
                a for a in self._list_items() if (a.key, a.sort_key) not in items.cache.contexts
            )
            await for_each(others, lambda a: items.read(a.key, a.sort_key), in_flight=in_flight)

    async def work(
        self,
        begin: float,
        warm_up_s: float,
        seconds: float,
        in_flight: int | None = None,
        rate: float | None = None,
    ) -> Reply:
        execute, clock = self._client.execute, time.monotonic
        self._client.recorder = LatencyRecorder(begin + warm_up_s, seconds)
        seconds += warm_up_s

        async def run_now() -> None:
            await execute(next(self._actions), clock())

        async def run_scheduled(intended_s: float) -> None:
            with suppress(DynamoError):  # already recorded
                await execute(next(self._actions), intended_s)

        if self._is_replay:
            await open_loop(run_scheduled, self._schedule_replay(), begin, clock)
        elif in_flight:
            await asyncio.sleep(begin - clock())
            await closed_loop([run_now] * in_flight, seconds)
        else:
            assert rate, "pass in_flight or rate"
            await open_loop(run_scheduled, arrivals(self._random, rate, seconds), begin, clock)
        return self._client.recorder.as_json()

    def _add_prefix(self, action: Action) -> Action:
        return action._replace(key=self._prefix + action.key) if self._prefix else action

    def _schedule_replay(self) -> Iterator[float]:
        """Yield start times for this process's share, split by key to keep each key's order."""
        for at_s, action in self._read_window():
            if crc32(action.key) % self._processes == self._process - 1:
                self._waiting.append(self._add_prefix(action))
                yield at_s


async def start(spec: Spec, stack: AsyncExitStack) -> Commands:
    db = await stack.enter_async_context(
        connect(spec["seeds"], reads=spec["reads"], connect_timeout_ms=CONNECT_MS)
    )
    items = await open_items(
        db, spec["table"], spec["kind"], CONTEXTS_MAX if spec["file"] else None
    )
    return Commands(items, spec)


if __name__ == "__main__":
    try:
        run_load_process(start)
    except (BadRetailFile, BadTrace, DynamoError, OSError) as error:
        sys.exit(str(error))
