"""The main function of a load process, which `clients.ClientProcesses` starts and commands."""

import json
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack
from typing import Any

import uvloop

from dynamo_bench.harness.clients import Reply, serve

type Spec = dict[str, Any]
type Start = Callable[[Spec, AsyncExitStack], Awaitable[object]]
"""Connects, and returns the object that answers commands. The stack unwinds at the end."""


def run_load_process(
    start: Start, *, run: Callable[[Coroutine[Any, Any, None]], None] = uvloop.run
) -> None:
    """Answer each command with the method of its name, which returns a `Reply` or None.

    `run` provides the event loop.
    """

    async def main() -> None:
        async with AsyncExitStack() as stack:
            commands = await start(json.loads(sys.argv[1]), stack)

            async def answer(do: str, **arguments: Any) -> Reply:
                return await getattr(commands, do)(**arguments) or {}

            await serve(answer)

    run(main())
