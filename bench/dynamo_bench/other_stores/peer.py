"""What a store must do to be compared, and what must be said of it.

An adapter opens a store for as long as a stack lasts: it starts three servers on this machine, or
connects to a cluster that somebody has started. `Absent` says what is not installed, and how to.
"""

import asyncio
import shutil
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

from dynamo_bench.harness.cluster import CannotMeasure

SERVERS = 3
"""Of each store, and copies of each item."""
HOST = "127.0.0.1"
TIMEOUT_S = 5.0
"""Of one operation."""
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 10.0
LOOK_S = 0.05
CLIENTS = "pip install 'dynamo-kv[peers]'"


class Absent(Exception):
    """Something is not installed; the message says what, and how to install it."""


class Peer(NamedTuple):
    """One store, ready."""

    name: str
    """With its version."""
    writes: str
    """When a put is acknowledged."""
    reads: str
    """Whom a get asks."""
    chosen: str
    """Which settings are not the default, and why."""
    get: Callable[[bytes], Awaitable[object]]
    put: Callable[[bytes, bytes], Awaitable[object]]

    @property
    def said(self) -> dict[str, str]:
        """All that is text."""
        return {"writes": self.writes, "reads": self.reads, "chosen": self.chosen}


class Wanted(NamedTuple):
    """What adapters are told."""

    directory: Path
    """For data, until the end."""
    in_flight: int
    """Operations at a time; clients that can do one on each connection open as many."""
    cassandra: str | None = None
    """HOST[:PORT][,…] of a running cluster."""
    dynamodb: str | None = None
    """The address of an endpoint."""


def client(module: str) -> Any:
    """A store's Python client. Raises Absent."""
    try:
        return import_module(module)
    except ImportError as error:
        raise Absent(f"the client {module.partition('.')[0]} is missing: {CLIENTS}") from error


def program(name: str, package: str) -> str:
    """A server's command. Raises Absent."""
    found = shutil.which(name)
    if found is None:
        raise Absent(f"{name} is missing: apt-get install {package}")
    return found


def free_ports(count: int) -> list[int]:
    """Nobody listens there at the moment."""
    listeners = [socket.create_server((HOST, 0)) for _ in range(count)]
    try:
        return [int(listener.getsockname()[1]) for listener in listeners]
    finally:
        for listener in listeners:
            listener.close()


async def serving(stack: AsyncExitStack, log: Path, command: Sequence[str]) -> None:
    """Run a server until the stack ends."""
    with log.open("ab") as output:
        process = await asyncio.create_subprocess_exec(*command, stdout=output, stderr=output)

    async def stop() -> None:
        if process.returncode is None:
            process.terminate()
        try:
            await asyncio.wait_for(process.wait(), STOP_TIMEOUT_S)
        except TimeoutError:
            process.kill()
            await process.wait()

    stack.push_async_callback(stop)


async def until(works: Callable[[], Awaitable[object]], name: str) -> None:
    """Try until it does without an error. Raises CannotMeasure."""
    loop, error = asyncio.get_running_loop(), None
    ends_s = loop.time() + START_TIMEOUT_S
    while loop.time() < ends_s:
        try:
            await asyncio.wait_for(works(), TIMEOUT_S)
            return
        except Exception as each:  # every client has its own for "not yet"
            error = each
        await asyncio.sleep(LOOK_S)
    raise CannotMeasure(f"{name} does not serve after {START_TIMEOUT_S:.0f} s: {error!r}")
