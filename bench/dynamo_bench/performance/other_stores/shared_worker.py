"""One worker of the shared store's benchmark. It also runs on the code of the last release."""

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable
from itertools import cycle
from pathlib import Path

from dynamo_bench.harness.clients import Reply, serve
from dynamo_bench.performance.other_stores.embedded_probe import VALUE_BYTES
from dynamo_client.sync import RAW, Client

KEYS, TIMEOUT_MS = 200, 30_000
PAGE_CPU_S = 0.002
"""What a page spends in the application's own Python code."""


class Worker:
    def __init__(self, directory: Path, number: int) -> None:
        self._directory = directory
        self._values = {f"{number}-{key}": b"" for key in range(KEYS)}

    async def handle(self, case: str, seconds: float = 0) -> Reply:
        if case == "open":
            return self._open()
        if case == "load":
            for key in self._values:
                self._put(key)
            return {}
        return self._repeat({"get": self._get, "put": self._put, "page": self._page}[case], seconds)

    def _open(self) -> Reply:
        began_s = time.perf_counter()
        from dynamo_node import Embedded

        store = Embedded(self._directory, shared=True)
        db = Client(store, codec=RAW, timeout_ms=TIMEOUT_MS, connect_timeout_ms=TIMEOUT_MS)
        self._table = db.table("session")
        self._table.get("first")
        return {"open_ms": (time.perf_counter() - began_s) * 1000}

    def _get(self, key: str) -> None:
        assert self._table.get(key).value == self._values[key], f"{key} has a wrong value"

    def _put(self, key: str) -> None:
        self._values[key] = os.urandom(VALUE_BYTES)
        self._table.put(key, self._values[key])

    def _page(self, key: str) -> None:
        self._get(key)
        until_s = time.thread_time() + PAGE_CPU_S
        while time.thread_time() < until_s:
            sum(range(100))
        self._put(key)

    def _repeat(self, operate: Callable[[str], None], seconds: float) -> Reply:
        next_key, latencies_s = cycle(self._values).__next__, []
        began_s = last_s = time.perf_counter()
        while last_s - began_s < seconds:
            operate(next_key())
            before_s, last_s = last_s, time.perf_counter()
            latencies_s.append(last_s - before_s)
        count = len(latencies_s)
        p99_ms = sorted(latencies_s)[count * 99 // 100] * 1000
        return {"count": count, "per_s": count / (last_s - began_s), "p99_ms": p99_ms}


if __name__ == "__main__":
    spec = json.loads(sys.argv[1])
    asyncio.run(serve(Worker(Path(spec["directory"]), spec["process"]).handle))
