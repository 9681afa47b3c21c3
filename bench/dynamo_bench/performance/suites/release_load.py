"""The puts and gets with which `compare --release` and `strong --release` measure each version.

Each version has a cluster and a client process of its own. That process runs this module on the
version's libraries, so it may use only what the release has.
"""

import json
import os
import sys
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

import uvloop

from dynamo_bench.harness.clients import Reply, serve
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.load import Load, Workload
from dynamo_bench.harness.measure import LatencyStats, closed_loop
from dynamo_client import RAW, connect

MODULE = "dynamo_bench.performance.suites.release_load"
KEYS, IN_FLIGHT = 2048, 64
PLAIN: dict[str, tuple[Workload, int]] = {
    "put, 1 in flight": ("put", 1),
    "get, 1 in flight": ("get", 1),
    f"put, {IN_FLIGHT} in flight": ("put", IN_FLIGHT),
    f"get, {IN_FLIGHT} in flight": ("get", IN_FLIGHT),
}
STRONG_PUTS = OVERWRITE, INSERT = "strong put, existing key", "strong put, new key"
STRONG_GET = "strong get"
CASES = (*PLAIN, *STRONG_PUTS, STRONG_GET)


async def run(spec: dict[str, Any]) -> None:
    async with connect(spec["seeds"], codec=RAW, timeout_ms=5000) as db:
        ledger, value, numbers = db.strong("ledger"), os.urandom(spec["value_bytes"]), count(KEYS)
        load, pids = Load(db.table("cart"), KEYS, len(value)), [*spec["pids"], os.getpid()]
        strong: dict[str, Callable[[], Awaitable[object]]] = {
            OVERWRITE: lambda: ledger.put(b"k%d" % (next(numbers) % KEYS), value),
            INSERT: lambda: ledger.put(b"k%d" % next(numbers), value),
            STRONG_GET: lambda: ledger.get(b"k%d" % (next(numbers) % KEYS)),
        }

        def operate(case: str, seconds: float) -> Awaitable[LatencyStats]:
            if case in strong:
                return closed_loop([strong[case]] * IN_FLIGHT, seconds)
            workload, in_flight = PLAIN[case]
            return load.measure(workload, concurrency=in_flight, seconds=seconds)

        async def measure(case: str, seconds: float) -> Reply:
            before_s = read_cpu_s(pids)
            stats = await operate(case, seconds)
            if stats.errors:
                raise CannotMeasure(f"{case} failed: {stats.errors}")
            cpu_s = (read_cpu_s(pids) - before_s) / stats.operations
            return {"throughput": stats.ops_per_s, "cpu": cpu_s}

        await load.fill()
        await for_each(range(KEYS), lambda _: strong[OVERWRITE](), in_flight=IN_FLIGHT)
        await serve(measure)


if __name__ == "__main__":
    uvloop.run(run(json.loads(sys.argv[1])))
