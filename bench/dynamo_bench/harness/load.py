"""The put/get load for comparisons with the baseline, sent through the client library.

Workers own disjoint keys, so writes never conflict and each record keeps a single value.

    worker 0: k0 k3 k6 …      worker 1: k1 k4 k7 …      worker 2: k2 k5 k8 …      (3 workers)
"""

import itertools
import os
from collections.abc import Iterator
from typing import Literal

from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.contexts import ContextCache
from dynamo_bench.harness.measure import LatencyStats, Operate, Progress, closed_loop
from dynamo_bench.harness.ports import Table

Workload = Literal["put", "get", "mixed"]
ReadMode = Literal["client", "server"]
"""Who coordinates a get: the client or a node."""

FILL_IN_FLIGHT = 64


class Load:
    """A load on one table that tracks the latest context of each key.

    Keys are generated on demand: a list of a million would add client-side CPU cache misses.
    """

    def __init__(self, table: Table, keys: int = 20_000, value_bytes: int = 1024) -> None:
        self._table, self._cache = table, ContextCache(table)
        self._keys = keys
        self._value = os.urandom(value_bytes)

    def with_table(self, table: Table) -> Load:
        """Return a load that shares these keys and contexts but uses another connection."""
        other = Load(table, 0, 0)
        other._keys, other._value = self._keys, self._value
        other._cache = ContextCache(table, self._cache.contexts)
        return other

    async def fill(self, progress: Progress | None = None) -> None:
        """Write every key that lacks a value of the right size."""

        async def fill_one(numbered: tuple[int, bytes]) -> None:
            number, key = numbered
            await self._cache.fill(key, self._value)
            if progress:
                progress(number / self._keys)

        await for_each(enumerate(self._all_keys()), fill_one, in_flight=FILL_IN_FLIGHT)

    async def read_all(self, replicas: int) -> None:
        """Warm the caches by reading each key from `replicas` replicas."""
        get = self._table.get
        await for_each(self._all_keys(), lambda key: get(key, r=replicas), in_flight=FILL_IN_FLIGHT)

    async def measure(
        self,
        workload: Workload,
        *,
        concurrency: int,
        seconds: float,
        progress: Progress | None = None,
    ) -> LatencyStats:
        """Run a closed loop. Call `fill` first."""
        if concurrency > self._keys:
            raise ValueError(
                f"{concurrency} workers need at least {concurrency} keys, got {self._keys}"
            )
        workers = [self.worker(workload, first, concurrency) for first in range(concurrency)]
        return await closed_loop(workers, seconds, progress)

    def worker(self, workload: Workload, first: int = 0, step: int = 1) -> Operate:
        """Return an operation that cycles through keys `first`, `first + step`, ..."""
        make = {"put": self._putter, "get": self._getter, "mixed": self._mixer}[workload]
        return make(first, step)

    def _all_keys(self) -> Iterator[bytes]:
        return (_key(number) for number in range(self._keys))

    def _cycle_keys(self, first: int, step: int) -> Iterator[bytes]:
        while True:
            for number in range(first, self._keys, step):
                yield _key(number)

    def _getter(self, first: int, step: int) -> Operate:
        get, keys = self._table.get, self._cycle_keys(first, step)
        return lambda: get(next(keys))

    def _putter(self, first: int, step: int) -> Operate:
        put, value, keys = self._cache.put, self._value, self._cycle_keys(first, step)
        return lambda: put(next(keys), value)

    def _mixer(self, first: int, step: int) -> Operate:
        kinds = itertools.cycle([self._getter(first, step), self._putter(first, step)])
        return lambda: next(kinds)()


def _key(number: int) -> bytes:
    return b"k%d" % number
