"""Process plumbing: event loop, ready file and shutdown signals."""

import asyncio
import gc
import json
import os
import signal
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import uvloop

GC_THRESHOLD = 20_000
"""Allocations between garbage collections. Lowering it rescans in-flight calls more often; raising
it uses more memory and lengthens pauses."""


def run_server(serving: Coroutine[Any, Any, None]) -> None:
    """Run a server on uvloop, excluding import-time objects from garbage collection."""
    before = gc.get_threshold()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    try:
        uvloop.run(serving)
    finally:
        gc.set_threshold(*before)
        gc.unfreeze()


@contextmanager
def ready_file(file: Path | None, host: str, port: int) -> Iterator[None]:
    """Create the ready file atomically and remove it on exit."""
    if file is None:
        yield
        return
    write_atomically(file, json.dumps({"pid": os.getpid(), "host": host, "port": port}))
    try:
        yield
    finally:
        file.unlink(missing_ok=True)


def write_atomically(file: Path, text: str) -> None:
    """Replace the file so that readers never see partial content."""
    temporary = file.with_name(f"{file.name}.{os.getpid()}")
    temporary.write_text(text, encoding="utf-8")
    temporary.replace(file)


def stop_signal() -> "asyncio.Future[None]":
    """Return a future that completes on the first SIGTERM or SIGINT."""
    loop = asyncio.get_running_loop()
    stop: asyncio.Future[None] = loop.create_future()

    def on_signal() -> None:
        if not stop.done():
            stop.set_result(None)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, on_signal)
    return stop
