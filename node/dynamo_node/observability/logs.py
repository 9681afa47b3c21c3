"""Structured logs on stderr: JSON lines for machines, colours for a terminal.

Own code logs through `structlog.get_logger()`; libraries that use `logging` come out the same way.
"""

import logging
import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Literal

import structlog
from structlog.typing import EventDict, Processor

from dynamo.terminal import escape_controls

LogFormat = Literal["auto", "json", "text"]
LogLevel = Literal["info", "warning"]

PERIOD_S = 10.0
SAME_MAX = 20
"""So often an event is logged in one period; more often it tells nothing, and fills a disk."""
OF_CLIENT_MAX, CLIENT_PERIOD_S = 1, 60.0
"""The same for what a client did wrong, for each address that clients come from: anybody may
connect and say anything."""
KINDS_MAX = 1000
"""Events whose repetitions are counted; own code has about thirty, the others are of clients."""

_LEVELS: dict[LogLevel, int] = {"info": logging.INFO, "warning": logging.WARNING}


def configure(node: str, log_format: LogFormat = "auto", level: LogLevel = "info") -> None:
    """Set the process up for logging as `node`; `auto` asks whether stderr is a terminal."""
    terminal = sys.stderr.isatty()
    text = log_format == "text" or (log_format == "auto" and terminal)
    shared: list[Processor] = [
        Repetitions(),
        # People see the node's name before each line.
        *([] if text else [partial(_named, node)]),
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
    ]
    structlog.configure(
        processors=[*shared, *_rendering(text, terminal)],
        wrapper_class=structlog.make_filtering_bound_logger(_LEVELS[level]),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )
    _configure_libraries(shared, text, terminal)


class Repetitions:
    """Lets an event through so often in a period; the next that comes through afterwards says how
    many were left out."""

    def __init__(self, clock_s: Callable[[], float] = time.monotonic) -> None:
        self._clock_s = clock_s
        self._seen: dict[str, tuple[float, int]] = {}

    def __call__(self, logger: object, method: str, event: EventDict) -> EventDict:
        """A processor of structlog. `client`: the HOST:PORT of who is to blame for the event."""
        name, most, period_s = str(event.get("event", "")), SAME_MAX, PERIOD_S
        if "client" in event:
            name = f"{name} {str(event['client']).rpartition(':')[0]}"
            most, period_s = OF_CLIENT_MAX, CLIENT_PERIOD_S
        now_s = self._clock_s()
        begun_s, count = self._seen.get(name, (now_s, 0))
        if now_s - begun_s >= period_s:
            if count > most:
                event["left_out_before"] = count - most
            begun_s, count = now_s, 0
        if len(self._seen) >= KINDS_MAX and name not in self._seen:
            self._seen.clear()
        self._seen[name] = (begun_s, count + 1)
        if count >= most:
            raise structlog.DropEvent
        return event


def _named(node: str, logger: object, method: str, event: EventDict) -> EventDict:
    """Not a context variable: what a thread has the loop do is in no context of ours."""
    event["node"] = node
    return event


def _escape_fields(logger: object, method: str, event: EventDict) -> EventDict:
    """Fields may quote what a client or peer sent."""
    return {
        name: escape_controls(value) if isinstance(value, str) else value
        for name, value in event.items()
    }


def _rendering(text: bool, terminal: bool) -> list[Processor]:
    if text:
        return [_escape_fields, structlog.dev.ConsoleRenderer(colors=terminal)]
    return [
        structlog.processors.dict_tracebacks,
        structlog.processors.JSONRenderer(default=str),
    ]


def _configure_libraries(shared: list[Processor], text: bool, terminal: bool) -> None:
    """Warnings and worse of grpc, asyncio and others, in the same form."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            foreign_pre_chain=[*shared, structlog.stdlib.add_logger_name],
            processors=[
                structlog.stdlib.ProcessorFormatter.remove_processors_meta,
                *_rendering(text, terminal),
            ],
        )
    )
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.WARNING)
