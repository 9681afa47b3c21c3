"""Run an async context manager on a background thread, for blocking callers."""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from threading import Thread
from typing import Any

from dynamo.toolkit.process.real_time import RealTimeLoop


class BackgroundContext[Resource]:
    """Keeps a context open on its own event loop, from `start` until `stop`."""

    def __init__(
        self, name: str, open_context: Callable[[], AbstractAsyncContextManager[Resource]]
    ) -> None:
        self._open_context = open_context
        self._started: Future[Resource] = Future()
        self._stopping: Future[None] = Future()
        self._thread = Thread(target=self._run, name=name, daemon=True)

    def start(self) -> Resource:
        """Enter the context and return its value. Raises what entering raises."""
        self._thread.start()
        return self._started.result()

    def stop(self) -> None:
        """Leave the context and wait for the thread."""
        self._stopping.set_result(None)
        self._thread.join()

    def wait[Result](self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine on the context's loop and return its result."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    def _run(self) -> None:
        try:
            with asyncio.Runner(loop_factory=RealTimeLoop) as runner:
                runner.run(self._serve())
        except BaseException as error:
            if self._started.done():
                raise
            self._started.set_exception(error)

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        async with self._open_context() as resource:
            self._started.set_result(resource)
            await asyncio.wrap_future(self._stopping)
