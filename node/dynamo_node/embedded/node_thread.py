"""Run the node of an exclusive store on a thread and an event loop of its own.

Every acknowledged write is in the log, so nothing has to run when the process exits.
"""

import asyncio
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Any

import structlog
from structlog.typing import EventDict

from dynamo.errors import Closed, StorageFailed
from dynamo.storage.files import require_in_place
from dynamo.toolkit.process.real_time import RealTimeLoop
from dynamo_node.embedded.logs import send_to_logging
from dynamo_node.embedded.node import EmbeddedNode, translate_error
from dynamo_node.embedded.reader import NodeReader
from dynamo_node.local.cluster_directory import LOCK
from dynamo_node.runtime.node import Node

THREAD_NAME = "dynamo-embedded"

log = structlog.get_logger()


class NodeThread:
    """Serves a directory from its creation until `stop` or a fatal error."""

    def __init__(self, directory: Path, *, after: NodeThread | None, partitions: int) -> None:
        """`after` had the directory before, and may still be stopping."""
        self._node = EmbeddedNode(directory, partitions)
        self._reader: NodeReader | None = None
        """Set while the node serves."""
        self.started: Future[None] = Future()
        self.stopped: Future[None] = Future()
        for future in (self.started, self.stopped):
            future.set_running_or_notify_cancel()  # Several connections wait; none may cancel it.
        self._directory, self._stopping = directory, Future[None]()
        self._running: tuple[Node, os.stat_result] | None = None
        """The node, and the status of the lock file that it holds."""
        thread = threading.Thread(target=self._run, args=(after,), name=THREAD_NAME, daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            raise Closed(f"cannot start the embedded store's thread: {error}") from error

    @property
    def has_failed(self) -> bool:
        return self._node.failure is not None

    def find_reader(self) -> NodeReader | None:
        """Return the reader, unless the node is starting, stopping or has failed."""
        return self._reader if self._node.failure is None else None

    def fail_if_displaced(self) -> None:
        """Stop if the directory was deleted or replaced, so that a new node opens what is there."""
        if self._running is None or self._node.failure is not None:
            return
        node, lock_status = self._running
        try:
            require_in_place(str(self._directory / LOCK), lock_status)
        except StorageFailed as error:
            self._node.failure = error
            with suppress(RuntimeError):  # The loop has just closed.
                self._loop.call_soon_threadsafe(node.fail, error)

    def stop(self) -> None:
        """Begin to stop; `stopped` completes once the directory is unlocked."""
        if not self._stopping.done():
            self._stopping.set_result(None)

    def open_socket(self) -> socket.socket:
        """Return one end of a socket pair, which has no address for others to reach."""
        if self._node.failure is not None or self._stopping.done():
            cause = self._node.failure or "it was closed"
            raise ConnectionError(f"the embedded store has stopped: {cause}; open it again")
        ours, theirs = socket.socketpair()
        try:
            self._loop.call_soon_threadsafe(self._node.accept, ours)
        except RuntimeError:  # The loop has just closed, and the client finds the socket closed.
            ours.close()
        return theirs

    def _run(self, after: NodeThread | None) -> None:
        if after is not None:
            after.stopped.result()
        _divert_logs()
        try:
            with asyncio.Runner(loop_factory=_NodeLoop) as runner:
                runner.run(self._node.run(self._serve, is_locked=False))
        except BaseException as error:
            self._node.failure = translate_error(error, self._directory)
            if self.started.done():
                log.error("the embedded store failed", data=str(self._directory), reason=str(error))
            else:
                self.started.set_exception(self._node.failure)
        finally:
            self._running = None
            self.stopped.set_result(None)

    async def _serve(self, node: Node) -> None:
        self._loop = asyncio.get_running_loop()
        self._running = node, (self._directory / LOCK).stat()
        try:
            with NodeReader(node) as self._reader:
                self.started.set_result(None)
                stopping = asyncio.wrap_future(self._stopping)
                await asyncio.wait([stopping, node.failed], return_when="FIRST_COMPLETED")
        finally:
            self._reader = None


class _NodeLoop(RealTimeLoop):
    """Opens and closes the store on the loop, because executors refuse work at interpreter exit."""

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:  # type: ignore[override]
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        return self.create_task(_call_inline(func, args))


async def _call_inline(function: Callable[..., Any], arguments: tuple[Any, ...]) -> Any:
    result = function(*arguments)
    await asyncio.sleep(0)  # A thread that was joined may have scheduled its last callback.
    return result


def _divert_logs() -> None:
    """Unless the application has configured structlog, it would print the node's log on stdout."""
    processors = structlog.get_config()["processors"]
    if not structlog.is_configured() and _divert_event not in processors:
        processors.insert(0, _divert_event)


def _divert_event(logger: object, method: str, event: EventDict) -> EventDict:
    if threading.current_thread().name != THREAD_NAME:
        return event
    send_to_logging(method, event)
    raise structlog.DropEvent
