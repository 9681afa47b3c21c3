"""Every async test of the wire runs on the standard loop and on uvloop."""

import asyncio
from collections.abc import Callable

import uvloop
from timing.steady_loop import SteadyLoop


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"asyncio": SteadyLoop, "uvloop": uvloop.new_event_loop}
