"""One process of `dynamo-bench sync --web-workers`, with one blocking call in flight."""

import asyncio
import json
import sys
import time
from collections.abc import Callable
from random import Random
from typing import Any

from dynamo_bench.harness.clients import Reply, serve
from dynamo_bench.performance.other_stores.adapter import TIMEOUT_S, import_client
from dynamo_bench.performance.other_stores.everyday_calls import (
    VALUE,
    EverydayCalls,
    open_django_caches,
)
from dynamo_bench.performance.other_stores.pairs import write_replicated
from dynamo_bench.performance.other_stores.servers.group import split_address
from dynamo_client.sync import Client, ReadCache

KEYS = 2000
REDIS, CACHED = "Redis", "get lww, cached"


def build_gets_and_puts(db: Client, redis: Any) -> dict[str, Callable[[str], object]]:
    """Return the cases by name, which is the verb and then the table kind or Redis."""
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
    if redis:
        calls[f"get {REDIS}"] = redis.get
        calls[f"put {REDIS}"] = lambda key: write_replicated(redis, "SET", key, VALUE)
    return calls


async def run(spec: dict[str, Any]) -> None:
    db, rng = Client(spec["seeds"], timeout_ms=TIMEOUT_S * 1000), Random(spec["process"])
    redis = spec["redis"] and import_client("redis").Redis(*split_address(spec["redis"]))
    caches = open_django_caches(spec["seeds"], spec["redis"])
    calls, everyday = (
        build_gets_and_puts(db, redis),
        EverydayCalls(db, redis, caches, spec["process"]),
    )

    def with_random_key(call: Callable[[str], object]) -> Callable[[], object]:
        return lambda: call(f"u{rng.randrange(KEYS)}")

    cases = {name: with_random_key(calls[name]) for name in sorted(calls)}
    peers = {name: f"{name.split()[0]} {REDIS}" for name in cases if not name.endswith(REDIS)}
    for name, pair in everyday.build_pairs().items():
        peers[name] = f"{name}, {REDIS}"
        cases[name], cases[peers[name]] = pair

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
            everyday.fill()
            return {"peers": peers}
        call, count, cpu_s, began_s = cases[do], 0, time.process_time(), time.monotonic()
        while (took_s := time.monotonic() - began_s) < seconds or not count:
            call()
            count += 1
        return {"count": count, "per_s": count / took_s, "cpu_s": time.process_time() - cpu_s}

    await serve(handle_command)


if __name__ == "__main__":
    asyncio.run(run(json.loads(sys.argv[1])))
