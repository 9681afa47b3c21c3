"""Run an embedded node on a thread and an event loop of its own.

Every acknowledged write is in the log, so nothing has to run when the process exits.
"""

import asyncio
import logging
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from pathlib import Path

import structlog
from structlog.typing import EventDict

from dynamo.config import ClusterConfig, ConfigError, NodeConfig
from dynamo.errors import Closed, CorruptData, InvalidRequest, StorageFailed
from dynamo.ports import DISK_FULL
from dynamo.process import real_time as time
from dynamo.storage.engine import SEGMENTS_MAX
from dynamo.storage.files import require_in_place
from dynamo.wire import LinkSet
from dynamo_node.embedded.directory import open_directory, require_one_member
from dynamo_node.embedded.listener import Listener
from dynamo_node.embedded.loop import NodeLoop
from dynamo_node.embedded.reader import NodeReader
from dynamo_node.local.cluster_directory import LOCK
from dynamo_node.recovery.plan import load_plan
from dynamo_node.recovery.quarantine import list_stores
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.engines import choose_reserve_bytes
from dynamo_node.runtime.node import Node

THREAD_NAME = "dynamo-embedded"
POLL_S = 0.005
CATCH_UP_S = 30.0
"""How long opening waits for the work that a crash or a recovery has left."""
PAUSE_WAIT_S = 10.0
"""How long a fork waits for each of a shared store's threads."""

log = structlog.get_logger()


class NodeThread:
    """Serves a directory from its creation until `stop` or a fatal error."""

    def __init__(
        self,
        directory: Path,
        *,
        after: "NodeThread | None",
        listener: Listener | None = None,
        partitions: int = ClusterConfig.partitions,
    ) -> None:
        """`after` had the directory before, and may still be stopping. A shared store passes the
        `listener` that has locked the directory, and this thread closes it."""
        self._listener, self._turn = listener, threading.Lock()
        self._partitions = partitions
        self._reader: NodeReader | None = None
        """Set while the node serves."""
        self._paused: Node | None = None
        self._stopped_at_s: float | None = None
        self.started: Future[None] = Future()
        self.stopped: Future[None] = Future()
        for future in (self.started, self.stopped):
            future.set_running_or_notify_cancel()  # Several connections wait; none may cancel it.
        self._directory, self._stopping = directory, Future[None]()
        self._failure: BaseException | None = None
        self._running: tuple[Node, os.stat_result] | None = None
        """The node, and the status of the lock file that it holds."""
        self._accepting: set[asyncio.Task[None]] = set()
        thread = threading.Thread(target=self._run, args=(after,), name=THREAD_NAME, daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            raise Closed(f"cannot start the embedded store's thread: {error}") from error

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def find_reader(self) -> NodeReader | None:
        """Return the reader, unless the node is starting, stopping or has failed."""
        return self._reader if self._failure is None else None

    def find_failure(self, *, within_s: float) -> BaseException | None:
        """Return the error that has stopped the node, unless that was longer ago."""
        stopped_at_s = self._stopped_at_s
        is_recent = stopped_at_s is None or time.monotonic() - stopped_at_s < within_s
        return self._failure if is_recent else None

    def pause(self, until: ExitStack) -> None:
        """Keep all threads out of the store until the stack closes, or let a stopping node end."""
        wait([self.started], PAUSE_WAIT_S)
        if not self._turn.acquire(timeout=PAUSE_WAIT_S):
            return
        if self._reader is None or self._running is None:
            self._turn.release()
            wait([self.stopped], PAUSE_WAIT_S)
            return
        until.callback(self._resume)
        node = self._running[0]
        is_idle = node.driver is not None and node.driver.wait_for_threads(PAUSE_WAIT_S)
        if is_idle and until.enter_context(self._reader.exclude_readers()):
            self._paused = node

    def _resume(self) -> None:
        self._paused = None
        self._turn.release()

    def disown(self) -> Callable[[], None] | None:
        """In a forked child, return what closes its copy of the store, if that was open.

        LMDB cannot open a file twice in one process. The function raises StorageFailed.
        """
        if self._stopped_at_s is not None:
            return None
        if self._listener is not None:
            self._listener.disown()
        # A daemon may close all descriptors, whose numbers then belong to other files.
        node, witness = self._paused, socket.socket(socket.AF_UNIX).detach()
        status = os.fstat(witness)

        def close() -> None:
            with suppress(OSError):
                if node is not None and os.path.samestat(os.fstat(witness), status):
                    os.close(witness)
                    node.engine.close()
                    return
            raise StorageFailed(
                f"this process cannot take over {self._directory}, which was open when it was "
                "forked; open the store after the fork"
            )

        return close

    def fail_if_displaced(self) -> None:
        """Stop if the directory was deleted or replaced, so that a new node opens what is there."""
        if self._running is None or self._failure is not None:
            return
        node, lock_status = self._running
        try:
            require_in_place(str(self._directory / LOCK), lock_status)
        except StorageFailed as error:
            self._failure = error
            with suppress(RuntimeError):  # The loop has just closed.
                self._loop.call_soon_threadsafe(node.fail, error)

    def stop(self) -> None:
        """Begin to stop; `stopped` completes once the directory is unlocked."""
        if not self._stopping.done():
            self._stopping.set_result(None)

    def open_socket(self) -> socket.socket:
        """Return one end of a socket pair, which has no address for others to reach."""
        if self._failure is not None or self._stopping.done():
            cause = self._failure or "it was closed"
            raise ConnectionError(f"the embedded store has stopped: {cause}; open it again")
        ours, theirs = socket.socketpair()
        try:
            self._loop.call_soon_threadsafe(self._accept, ours)
        except RuntimeError:  # The loop has just closed, and the client finds the socket closed.
            ours.close()
        return theirs

    def _accept(self, connected: socket.socket) -> None:
        task = self._loop.create_task(self._links.accept(connected))
        self._accepting.add(task)
        task.add_done_callback(self._accepting.discard)

    def _run(self, after: "NodeThread | None") -> None:
        if after is not None:
            after.stopped.result()
        _divert_logs()
        try:
            with ExitStack() as stack:
                stack.enter_context(self._turn)
                if self._listener is not None:
                    stack.callback(self._listener.close)
                loop_factory = partial(NodeLoop, self._turn)
                runner = stack.enter_context(asyncio.Runner(loop_factory=loop_factory))
                runner.run(self._serve())
        except BaseException as error:
            self._failure = _translate(error, self._directory)
            if self.started.done():
                log.error("the embedded store failed", data=str(self._directory), reason=str(error))
            else:
                self.started.set_exception(self._failure)
        finally:
            self._running, self._stopped_at_s = None, time.monotonic()
            self.stopped.set_result(None)

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        is_locked = self._listener is not None
        opening = open_directory(self._directory, is_locked=is_locked, partitions=self._partitions)
        with opening as (directory, config):
            me, lock_status = config.nodes[0], (self._directory / LOCK).stat()
            async with running_node(
                config,
                me.name,
                bootstrap=directory.needs_bootstrap(me.name),
                has_small_log=True,
                embed=self._take_links,
            ) as node:
                directory.mark_bootstrapped(me.name)
                refusal = await self._prepare(node, Path(me.data))
                if refusal is None:
                    if node.engine.refusal() == DISK_FULL:
                        _explain_reserve(me, directory.config_file)
                    self._running = node, lock_status
                    await self._serve_until_stopped(node)
                self._failure = refusal or (node.failed.exception() if node.failed.done() else None)
                if self._accepting:
                    await asyncio.wait(self._accepting)
        if self._failure is not None:
            raise self._failure

    async def _serve_until_stopped(self, node: Node) -> None:
        accepting = self._listener.accepting(self._accept) if self._listener else nullcontext()
        try:
            with NodeReader(node) as self._reader, accepting:
                self.started.set_result(None)
                stopping = asyncio.wrap_future(self._stopping)
                await asyncio.wait([stopping, node.failed], return_when="FIRST_COMPLETED")
                if (upkeep := node.transactions.upkeep) and not node.failed.done():
                    await upkeep.catch_up()
        finally:
            self._reader = None

    def _take_links(self, links: LinkSet) -> None:
        self._links = links

    async def _prepare(self, node: Node, data: Path) -> BaseException | None:
        """Wait until the node can serve, or return why it cannot."""
        try:
            require_one_member(self._directory, node.core.topology.members)
        except InvalidRequest as error:
            return error
        is_recovering = load_plan(data) is not None
        if node.kernel.missing_partitions() or (list_stores(data) and not is_recovering):
            return CorruptData(
                f"the store in {self._directory} is damaged; salvage it with "
                f"`dynamo-node recover {self._directory}`, or restore a backup into a new directory"
            )

        def is_behind() -> bool:
            # Each crash leaves a log segment, and a short-lived program would never finish the
            # checkpoint that removes them.
            has_long_log = node.engine.figures().log_segments > SEGMENTS_MAX
            is_reinstating = is_recovering and bool(list_stores(data))
            return (has_long_log or is_reinstating) and node.engine.refusal() is None

        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                while is_behind() and not node.failed.done():
                    await asyncio.sleep(POLL_S)
        return node.failed.exception() if node.failed.done() else None


def _explain_reserve(me: NodeConfig, config_file: Path) -> None:
    """On a small volume, a put's `disk full` misleads, because the disk may be nearly empty."""
    log.warning(
        f"puts are refused unless {choose_reserve_bytes(me) >> 20} MiB are free; make room, or "
        f"lower disk_reserve_bytes in the limits of {me.name} in {config_file}"
    )


def _translate(error: BaseException, directory: Path) -> BaseException:
    """Replace the errors of the `dynamo-node` command with those of the client."""
    if isinstance(error, ConfigError | CannotStart):
        return InvalidRequest(f"cannot open {directory}: {error}")
    if isinstance(error, OSError):
        return StorageFailed(f"cannot use {directory}: {error}")
    return error


def _divert_logs() -> None:
    """Unless the application has configured structlog, it would print the node's log on stdout."""
    processors = structlog.get_config()["processors"]
    if not structlog.is_configured() and _send_to_logging not in processors:
        processors.insert(0, _send_to_logging)


def _send_to_logging(logger: object, method: str, event: EventDict) -> EventDict:
    if threading.current_thread().name != THREAD_NAME:
        return event
    fields = "".join(f" {name}={value!r}" for name, value in event.items() if name != "event")
    level = logging.getLevelNamesMapping().get(method.upper(), logging.ERROR)
    logging.getLogger("dynamo_node").log(level, "%s%s", event.get("event"), fields)
    raise structlog.DropEvent
