"""Pass an embedded node's events to the application's logging."""

import asyncio
import logging
import sys
from collections.abc import Mapping


def send_to_logging(method: str, event: Mapping[str, object]) -> None:
    """Log a structlog event with the logger `dynamo_node`."""
    fields = "".join(f" {name}={value!r}" for name, value in event.items() if name != "event")
    logging.getLogger("dynamo_node").log(parse_level(method), "%s%s", event.get("event"), fields)


def send_to_application(method: str, event: Mapping[str, object]) -> None:
    """Log an event from the running loop, so that a handler that raises cannot end the caller."""
    asyncio.get_running_loop().call_soon(_log_event, method, event)


def _log_event(method: str, event: Mapping[str, object]) -> None:
    structlog = sys.modules.get("structlog")
    # Another thread may be in the middle of importing it.
    if structlog and hasattr(structlog, "is_configured") and structlog.is_configured():
        getattr(structlog.get_logger("dynamo_node"), method)(**event)
    else:
        send_to_logging(method, event)


def parse_level(method: str) -> int:
    """Return the level of a logger's method, such as `warning`."""
    return logging.getLevelNamesMapping().get(method.upper(), logging.ERROR)
