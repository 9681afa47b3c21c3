"""What every process of the shop does: say when it is ready, and end when it is told to."""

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

GARBAGE_OBJECTS = 20_000
"""New objects between two searches for cycles. Lowering it: calls underway are searched again and
again; raising it: more memory, and longer pauses."""


def run_server(serving: Coroutine[Any, Any, None]) -> None:
    """Be a process that answers calls: on the quick loop, and what was imported is no garbage."""
    before = gc.get_threshold()
    gc.freeze()
    gc.set_threshold(GARBAGE_OBJECTS)
    try:
        uvloop.run(serving)
    finally:
        gc.set_threshold(*before)
        gc.unfreeze()


@contextmanager
def ready_file(file: Path | None, host: str, port: int) -> Iterator[None]:
    """A file that is there, complete, while the process answers."""
    if file is None:
        yield
        return
    write_whole(file, json.dumps({"pid": os.getpid(), "host": host, "port": port}))
    try:
        yield
    finally:
        file.unlink(missing_ok=True)


def write_whole(file: Path, text: str) -> None:
    """Nobody ever sees a part of it."""
    fresh = file.with_name(f"{file.name}.{os.getpid()}")
    fresh.write_text(text, encoding="utf-8")
    fresh.replace(file)


def stop_signal() -> "asyncio.Future[None]":
    """Done at the first SIGTERM or SIGINT."""
    loop = asyncio.get_running_loop()
    stop: asyncio.Future[None] = loop.create_future()

    def stopped() -> None:
        if not stop.done():
            stop.set_result(None)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stopped)
    return stop
