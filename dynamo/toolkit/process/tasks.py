"""Cancellation of asyncio tasks, and of calls in threads."""

import asyncio
from collections.abc import Callable


async def cancel_and_wait(*tasks: asyncio.Task[object]) -> None:
    """Cancel the tasks and wait until they have ended. Their errors are not raised."""
    for task in tasks:
        task.cancel()
    if tasks:
        await asyncio.wait(tasks)


async def finish_in_thread[*Arguments, T](
    function: Callable[[*Arguments], T], *arguments: *Arguments
) -> T:
    """Like `asyncio.to_thread`, but a cancellation takes effect only once the call has ended.

    The caller can then close the file that the function was writing.
    """
    call = asyncio.get_running_loop().run_in_executor(None, function, *arguments)
    try:
        return await asyncio.shield(call)
    except asyncio.CancelledError:
        await asyncio.wait([call])
        raise
