"""An application for a test to suspend: `suspended_client.py SEEDS CLOCK FILE`.

It prints a line when it is ready, waits for one, and prints its results as JSON. Each call has a
connection of its own, on which it is the first after the suspension. FILE holds the seconds that
the monotonic clock has missed; with the CLOCK `asleep`, the operating system knows of them.
"""

import asyncio
import json
import mmap
import struct
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from dynamo_client import DynamoError, LeaseLost, ReadCache, connect, sync
from dynamo_client._cluster import calls as requests
from dynamo_client._cluster import connections, router, table_lookup

TIMEOUTS: dict[str, Any] = {"timeout_ms": 20_000, "connect_timeout_ms": 20_000}
CALLS: dict[str, Callable[[Any], object]] = {
    "get": lambda db: db.table("session").get("changed").value == "new",
    "expired": lambda db: not db.table("session").get("expiring").found,
    "put": lambda db: db.table("session").put("contested", "last", ttl="1h"),
    "batch": lambda db: all(type(each) is bytes for each in db.table("cart").batch_put(ITEMS)),
    "query": lambda db: list(db.table("session").query("changed")),
    "counter": lambda db: db.table("document").counter("visits").add() or True,
    "strong get": lambda db: db.strong("ledger").get("changed").value == "new",
    "strong put": lambda db: db.strong("ledger").put("once", 1, if_absent=True),
    "transaction": lambda db: db.transactions.table("orders").put("first", 1) or True,
    "new table": lambda db: not db.table("meanwhile").get("k").found,
    "status": lambda db: all(n["state"] != "unreachable" for n in db.status()["nodes"].values()),
    "command": lambda db: db.security.whoami(),
}
ITEMS = [(f"k{number}", number) for number in range(8)]


def stop_clocks(clock: str, path: str) -> None:
    with open(path, "r+b") as file:
        missed = mmap.mmap(file.fileno(), 0)

    def read(original: Callable[..., float], *arguments: int) -> float:
        while True:
            before, now_s = missed[:], original(*arguments)
            if before == missed[:]:
                return now_s - struct.unpack("d", before)[0]

    time.monotonic = partial(read, time.monotonic)
    if clock != "asleep":
        time.clock_gettime = partial(read, time.clock_gettime)


def attempt(call: Callable[[], object]) -> bool | str:
    try:
        return bool(call())
    except DynamoError as error:
        return repr(error)


def has_lost(lock: Any) -> bool:
    with suppress(LeaseLost):
        lock.__exit__(None, None, None)
        return False
    return True


def run(stack: ExitStack, seeds: str) -> None:
    def open_database() -> sync.Database:
        return stack.enter_context(sync.connect(seeds, **TIMEOUTS))

    pool = stack.enter_context(ThreadPoolExecutor(6))
    calls = {name: partial(call, open_database()) for name, call in CALLS.items()}

    # As in a serverless handler, this loop runs only during a call.
    loop = asyncio.new_event_loop()
    stack.callback(loop.close)
    db = loop.run_until_complete(connect(seeds, **TIMEOUTS).__aenter__())
    stack.callback(lambda: loop.run_until_complete(db.__aexit__(None, None, None)))
    calls["asyncio"] = lambda: loop.run_until_complete(db.strong("ledger").put("asyncio", 1))

    # Less than the pause, unless several nodes in one loaded process must accept every link again.
    patience_ms = 30_000 if "," in seeds else 2500
    watch = open_database().table("session").watch(patience_ms=patience_ms)
    watch.begin()
    seen = pool.submit(any, (change.key == b"changed" for change in watch))
    calls["watch"] = partial(seen.result, 60)

    kept = stack.enter_context(open_database().strong("ledger").lock("kept", ttl="1h"))
    calls["kept lock"] = lambda: kept.check() or kept.is_held
    cached = open_database().table("session", cache=ReadCache("2s"))
    calls["cache"] = lambda: cached.get("changed").value == "new"
    lost = open_database().strong("ledger").lock("lost", ttl="3s").__enter__()
    calls["lost lock"] = partial(has_lost, lost)
    print(cached.get("changed").value, flush=True)
    input()
    print(json.dumps(dict(zip(calls, pool.map(attempt, calls.values()), strict=True))), flush=True)


if __name__ == "__main__":
    # As with the default timeouts, a call ends before the keepalive finds a dead connection.
    connections.LinkLimits = partial(
        connections.LinkLimits, idle_timeout_ms=120_000, ping_interval_ms=20_000
    )
    table_lookup.LOOKUP_TIMEOUT_MS, router.REFRESH_TIMEOUT_MS = 20_000, 20_000.0
    requests.FAILOVER_MS_MIN = requests.FAILOVER_MS_MAX = 10_000.0  # for a loaded machine
    stop_clocks(*sys.argv[2:])
    with ExitStack() as resources:
        run(resources, sys.argv[1])
