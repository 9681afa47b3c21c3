"""The blocking workers of a gray-failure run.

Like a web server's processes, each has a connection of its own and one request in flight, so each
must find the sick node by itself.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from queue import SimpleQueue

from dynamo_bench.chaos.gray.recorder import Request
from dynamo_bench.chaos.gray.requests import LWW, PADDING, SIBLINGS, STRONG, Keys
from dynamo_client.sync import Database, connect

WORKERS = 4


@contextmanager
def open_blocking_requests(seeds: list[str], keys: dict[str, Keys]) -> Iterator[dict[str, Request]]:
    """Yield requests that the next idle worker makes."""
    idle: SimpleQueue[Database] = SimpleQueue()

    def work(call: Callable[[Database, str], object], key: str) -> object:
        db = idle.get()
        try:
            return call(db, key)
        finally:
            idle.put(db)

    def build(pick: Callable[[], str], call: Callable[[Database, str], object]) -> Request:
        return lambda: asyncio.wrap_future(pool.submit(work, call, pick()))

    with ExitStack() as stack, ThreadPoolExecutor(WORKERS) as pool:
        for _ in range(WORKERS):
            idle.put(stack.enter_context(connect(*seeds)))
        carts, sessions, ledger = keys[SIBLINGS], keys[LWW], keys[STRONG]
        yield {
            "siblings update": build(
                carts.pick_to_write, lambda db, key: db.table(SIBLINGS).update(key, _pad)
            ),
            "lww get": build(sessions.pick_to_read, lambda db, key: db.table(LWW).get(key)),
            "lww put": build(
                sessions.pick_to_write, lambda db, key: db.table(LWW).put(key, PADDING)
            ),
            "strong get": build(ledger.pick_to_read, lambda db, key: db.strong(STRONG).get(key)),
            "strong update": build(
                ledger.pick_to_write, lambda db, key: db.strong(STRONG).update(key, _pad)
            ),
        }


def _pad(_: object) -> str:
    return PADDING
