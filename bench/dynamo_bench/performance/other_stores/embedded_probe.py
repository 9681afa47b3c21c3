"""Measure one embedded store in a fresh process: `python -m … STORE DIRECTORY [SECONDS]`.

Without SECONDS it only creates the store. Every store syncs each put or batch before it returns.
The libraries are imported late, because that is measured too.
"""

import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from importlib import import_module
from itertools import cycle
from pathlib import Path
from random import Random
from threading import Event, Thread
from typing import Any, NamedTuple

KEYS, VALUE_BYTES, BATCH_ITEMS = 10_000, 1024, 100
Items = list[tuple[str, bytes]]


class Calls(NamedTuple):
    put: Callable[[str, bytes], object]
    put_batch: Callable[[Items], object]
    get: Callable[[str], object]


class Store(NamedTuple):
    modules: tuple[str, ...]
    open: Callable[[Path], AbstractContextManager[Calls]]
    settings: str


@contextmanager
def _open_dynamo_kv(directory: Path, *, is_strong: bool) -> Iterator[Calls]:
    from dynamo_client.sync import RAW, connect
    from dynamo_node import Embedded

    with connect(Embedded(directory), codec=RAW, timeout_ms=10_000) as db:
        table: Any = db.strong("ledger") if is_strong else db.table("session")

        def put_batch(items: Items) -> None:
            for result in table.batch_put(items):
                if isinstance(result, Exception):
                    raise result

        yield Calls(table.put, put_batch, lambda key: table.get(key).value)


@contextmanager
def _open_sqlite(directory: Path) -> Iterator[Calls]:
    import sqlite3

    with closing(sqlite3.connect(directory / "items.db")) as db:
        db.execute("PRAGMA journal_mode=WAL")
        db.execute("PRAGMA synchronous=FULL")
        db.execute("CREATE TABLE IF NOT EXISTS items (key TEXT PRIMARY KEY, value BLOB)")
        upsert = "INSERT INTO items VALUES (?, ?) ON CONFLICT DO UPDATE SET value = excluded.value"

        def put_batch(items: Items) -> None:
            with db:
                db.executemany(upsert, items)

        def get(key: str) -> object:
            return db.execute("SELECT value FROM items WHERE key = ?", (key,)).fetchone()[0]

        yield Calls(lambda key, value: put_batch([(key, value)]), put_batch, get)


@contextmanager
def _open_diskcache(directory: Path) -> Iterator[Calls]:
    from diskcache import Cache

    with Cache(directory, sqlite_synchronous=2, eviction_policy="none") as cache:

        def put_batch(items: Items) -> None:
            with cache.transact():
                for key, value in items:
                    cache.set(key, value)

        yield Calls(cache.set, put_batch, cache.get)


_DYNAMO_KV = ("dynamo_client.sync", "dynamo_node.embedded.store")
STORES = {
    "dynamo-kv": Store(_DYNAMO_KV, partial(_open_dynamo_kv, is_strong=False), "lww table, fsync"),
    "dynamo-kv strong": Store(
        _DYNAMO_KV, partial(_open_dynamo_kv, is_strong=True), "strong table, fsync"
    ),
    "sqlite3": Store(("sqlite3",), _open_sqlite, "WAL, synchronous=FULL"),
    "diskcache": Store(("diskcache",), _open_diskcache, "WAL, synchronous=FULL, no eviction"),
}


def measure(store: Store, directory: Path, seconds: float) -> dict[str, float]:
    """Return the figures of a store that holds one item. Raises AssertionError on a wrong read."""
    began_s = time.perf_counter()
    for module in store.modules:
        import_module(module)
    imported_s = time.perf_counter()
    with store.open(directory) as calls:
        assert calls.get("first") == b"item", "the store has lost its item"
        opened_s = time.perf_counter()
    figures = {
        "import_ms": (imported_s - began_s) * 1000,
        "open_ms": (opened_s - imported_s) * 1000,
    }
    figures["empty_mb"] = _measure_mb(directory)
    with store.open(directory) as calls:
        figures |= _measure_rates(calls, seconds)
    return figures | {"loaded_mb": _measure_mb(directory)}


def _measure_rates(calls: Calls, seconds: float) -> dict[str, float]:
    keys = [f"k{number}" for number in range(KEYS)]
    Random(0).shuffle(keys)
    values = {key: os.urandom(VALUE_BYTES) for key in keys}
    items, began_s = list(values.items()), time.perf_counter()
    for first in range(0, KEYS, BATCH_ITEMS):
        calls.put_batch(items[first : first + BATCH_ITEMS])
    figures = {"batched_puts_per_s": KEYS / (time.perf_counter() - began_s)}

    def put(key: str) -> None:
        values[key] = os.urandom(VALUE_BYTES)  # SQLite skips a write that changes nothing.
        calls.put(key, values[key])

    def get(key: str) -> None:
        assert calls.get(key) == values[key], f"{key} has a wrong value"

    def measure_rate(operate: Callable[[str], None]) -> float:
        count, next_key, began_s = 0, cycle(keys).__next__, time.perf_counter()
        while (elapsed_s := time.perf_counter() - began_s) < seconds:
            operate(next_key())
            count += 1
        return count / elapsed_s

    figures |= {"puts_per_s": measure_rate(put), "gets_per_s": measure_rate(get)}
    with _keep_thread_busy():
        return figures | {"busy_gets_per_s": measure_rate(get)}


@contextmanager
def _keep_thread_busy() -> Iterator[None]:
    """Compute in Python, so that a call waits for the interpreter lock whenever it releases it."""

    def compute() -> None:
        while not stop.is_set():
            sum(range(100))

    stop, thread = Event(), Thread(target=compute)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def _measure_mb(directory: Path) -> float:
    return sum(file.stat().st_blocks for file in directory.rglob("*")) * 512 / 1e6


def main(name: str, directory: str, seconds: str = "") -> None:
    if seconds:
        print(json.dumps(measure(STORES[name], Path(directory), float(seconds))))
        return
    with STORES[name].open(Path(directory)) as calls:
        calls.put("first", b"item")


if __name__ == "__main__":
    main(*sys.argv[1:])
