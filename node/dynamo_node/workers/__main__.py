"""A further worker of a node, which the first starts (`toolkit/process/workers/control.py`)."""

import asyncio
import socket
import sys
from dataclasses import replace
from functools import partial
from typing import Any

from dynamo.config import ConfigError
from dynamo.toolkit.process.command import Command
from dynamo_node.config.loader import parse
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.importing import importing_server


def main(name: str, channel_fd: str, reverse_fd: str, stderr_fd: str, readiness_fd: str) -> int:
    """Serve until SIGTERM or the first worker's exit, and return the exit status."""
    with importing_server():
        import dynamo_node.observability.scrape  # noqa: F401 (not on the event loop, at a scrape)
        from dynamo.toolkit.process.workers.control import Channel
        from dynamo.toolkit.process.workers.watchdog import Watchdog
        from dynamo_node.runtime.daemon import serve
        from dynamo_node.runtime.run import RunOptions, run
        from dynamo_node.workers.parent import Parent, WorkerSettings

    channel = Channel(socket.socket(fileno=int(channel_fd)))
    watchdog = Watchdog(Channel(socket.socket(fileno=int(reverse_fd))), int(stderr_fd))
    try:
        received: Any = asyncio.run(channel.receive())
        settings = WorkerSettings(*received)
        options = RunOptions(parse(settings.config), name, lifeline_fd=int(readiness_fd))
        options = replace(options, log_format=settings.log_format, log_level=settings.log_level)
        return run(options, partial(serve, parent=Parent(channel, settings, watchdog)))
    except (CannotStart, ConfigError, OSError) as error:
        Command(f"dynamo-node {name}", "node", ()).fail(error)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
