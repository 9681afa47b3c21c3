"""One process of `dynamo-bench sync --web-workers`, with one blocking call in flight."""

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable
from random import Random
from typing import Any

from dynamo_bench.harness.clients import Reply, serve
from dynamo_bench.performance.other_stores.adapter import TIMEOUT_S, import_client
from dynamo_bench.performance.other_stores.redis import REPLICAS, NotReplicated
from dynamo_bench.performance.other_stores.servers.group import split_address
from dynamo_client.sync import Client, ReadCache

KEYS, VALUE = 2000, os.urandom(1024)
REDIS, CACHED = "Redis", "get lww, cached"


def build_calls(spec: dict[str, Any]) -> dict[str, Callable[[str], object]]:
    """Return the cases by name, which is the verb and then the table kind or Redis."""
    db = Client(spec["seeds"], timeout_ms=TIMEOUT_S * 1000)
    session, ledger = db.table("session"), db.strong("ledger")
    cached = db.table("session", cache=ReadCache("1m"))
    calls: dict[str, Callable[[str], object]] = {
        "get lww": lambda key: session.get(key).value,
        "get lww, R=1": lambda key: session.get(key, r=1).value,
        CACHED: lambda key: cached.get(key).value,
        "get strong": lambda key: ledger.get(key).value,
        "put lww": lambda key: session.put(key, VALUE),
        "put strong": lambda key: ledger.put(key, VALUE),
    }
    if not spec["redis"]:
        return calls
    redis = import_client("redis").Redis(*split_address(spec["redis"]))

    def put(key: str) -> None:
        pipeline = redis.pipeline(transaction=False).set(key, VALUE)
        if pipeline.wait(REPLICAS, round(TIMEOUT_S * 1000)).execute()[1] < REPLICAS:
            raise NotReplicated(key)

    return calls | {f"get {REDIS}": redis.get, f"put {REDIS}": put}


async def run(spec: dict[str, Any]) -> None:
    calls, rng = build_calls(spec), Random(spec["process"])

    async def handle_command(do: str, seconds: float = 0.0) -> Reply:
        """Run `fill` or `warm`, or repeat the case `do`."""
        if do == "warm":
            for number in range(KEYS):
                calls[CACHED](f"u{number}")
            return {"count": KEYS}
        if do == "fill":
            for put in [call for name, call in calls.items() if name.startswith("put")]:
                for number in range(spec["process"] - 1, KEYS, spec["processes"]):
                    put(f"u{number}")
            return {"cases": sorted(calls)}
        call, count, cpu_s, began_s = calls[do], 0, time.process_time(), time.monotonic()
        while (took_s := time.monotonic() - began_s) < seconds or not count:
            call(f"u{rng.randrange(KEYS)}")
            count += 1
        return {"count": count, "per_s": count / took_s, "cpu_s": time.process_time() - cpu_s}

    await serve(handle_command)


if __name__ == "__main__":
    asyncio.run(run(json.loads(sys.argv[1])))
