"""The store adapter interface and its helpers.

An adapter's `open_store(stack, options)` starts three local servers or connects to a running
cluster, and registers cleanup on the stack. It raises StoreUnavailable, CannotMeasure or the client
library's errors.
"""

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from dynamo.toolkit.process.extras import format_install_line
from dynamo_bench.harness.cluster import PYTHON, CannotMeasure

SERVERS = 3
"""Servers per store, and replicas per item."""
HOST = "127.0.0.1"
TIMEOUT_S = 5.0
START_TIMEOUT_S = 60.0
POLL_S = 0.05
INSTALL_HINT = format_install_line("peers")


class StoreUnavailable(Exception):
    """A server or client library is missing; the message says how to provide it."""


class Batching(NamedTuple):
    """A store's fastest way to read or write many distinct keys, with the same guarantees."""

    method: str
    get: Callable[[Sequence[bytes]], Awaitable[object]]
    put: Callable[[Sequence[bytes], bytes], Awaitable[object]]
    """Writes one value to every key. Both functions raise if any item fails."""


class StoreAdapter(NamedTuple):
    """An open store and a description of its guarantees."""

    name: str
    """Includes the version."""
    writes: str
    """When a put is acknowledged."""
    reads: str
    """Which servers a get reads from."""
    chosen: str
    """Which settings are not the default, and why."""
    get: Callable[[bytes], Awaitable[object]]
    put: Callable[[bytes, bytes], Awaitable[object]]
    batching: Batching | None = None
    pids: Sequence[int] = ()
    """The server processes, if the adapter started them."""
    needs_warm_up: bool = False
    """Whether the servers have a just-in-time compiler."""
    restart_cold: Callable[[], Awaitable[Sequence[int]]] | None = None
    """Restarts the servers with their files out of the page cache, and returns the new `pids`."""

    @property
    def settings(self) -> dict[str, str]:
        return {"writes": self.writes, "reads": self.reads, "chosen": self.chosen}


class AdapterOptions(NamedTuple):
    directory: Path
    in_flight: int
    """Also the pool size, for clients without pipelining."""
    cassandra: str | None = None
    """HOST[:PORT][,…] of a running cluster."""
    dynamodb: str | None = None
    """Endpoint URL."""
    cassandra_home: Path | None = None
    """A Cassandra installation from which to start three nodes."""
    python: Sequence[str] = PYTHON
    """The command that runs the nodes of dynamo-kv."""


def import_client(module: str) -> Any:
    try:
        return import_module(module)
    except ImportError as error:
        raise StoreUnavailable(
            f"the client {module.partition('.')[0]} is missing: {INSTALL_HINT}"
        ) from error


def find_program(name: str, package: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise StoreUnavailable(f"{name} is missing: apt-get install {package}")
    return os.path.abspath(path)


async def wait_ready(
    probe: Callable[[], Awaitable[object]], name: str, timeout_s: float = START_TIMEOUT_S
) -> None:
    """Retry `probe` until it succeeds. Raises CannotMeasure on timeout."""
    loop, error = asyncio.get_running_loop(), None
    deadline = loop.time() + timeout_s
    while loop.time() < deadline:
        try:
            await asyncio.wait_for(probe(), TIMEOUT_S)
            return
        except CannotMeasure:
            raise
        except Exception as each:  # each client library has its own error types
            error = each
        await asyncio.sleep(POLL_S)
    raise CannotMeasure(f"{name} is not ready after {timeout_s:.0f} s: {error!r}")
