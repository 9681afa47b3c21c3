"""Run a shared store's node until its clients have left.

Invariant: the node never waits for a client. It serves every client, but stops with the last one
that has the identity of its starter. Any others then start a node of their own installation.

- Each client's control connection carries the node's log messages, and outlives reconnects and
  event loops. Stopping on an idle timer instead would make it unpredictable when the directory
  becomes free.
- The node stays alive only for clients of the installation and cgroup that started it. Unlike a
  comparison of versions, that also replaces the node's code after a rollback.
- A stopping node releases the lock before it closes its sockets, so the directory is free when the
  last client has gone.
- A missing socket file is recreated only after two checks, so that deleting the whole directory
  succeeds. Abstract sockets need no file, but file permissions do not protect them.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import structlog
from structlog.typing import EventDict

from dynamo.errors import StorageFailed
from dynamo.storage.files import require_in_place
from dynamo.toolkit.process import real_time
from dynamo.toolkit.process.signals import stop_signal
from dynamo_node.embedded.logs import parse_level
from dynamo_node.embedded.node import EmbeddedNode, translate_error
from dynamo_node.embedded.shared.answers import FORMAT
from dynamo_node.embedded.shared.control import (
    LOG,
    READ_BYTES,
    STOPPING,
    Notice,
    send_failure,
    send_notice,
    send_ready,
)
from dynamo_node.embedded.shared.publisher import AnswerPublisher
from dynamo_node.embedded.shared.sockets import CONTROL_SOCKET, SOCKET, listen_again
from dynamo_node.local.cluster_directory import LOCK
from dynamo_node.runtime.node import Node
from dynamo_node.runtime.tuning import tune_process

ACCEPT_PAUSE_S = 0.1
SOCKET_CHECK_S = 0.5
"""Twice this must be less than the time for which a new process waits for a socket."""

log = structlog.get_logger()


class SharedNode:
    """A node with its control connections. It configures the whole process."""

    def __init__(
        self,
        directory: Path,
        partitions: int,
        *,
        starter: socket.socket,
        control: socket.socket,
        native: socket.socket,
    ) -> None:
        """The directory is locked, and `control` and `native` are listening."""
        self._directory, self._node = directory, EmbeddedNode(directory, partitions)
        self._starter, self._identity = starter, starter.recv(READ_BYTES, socket.MSG_PEEK)
        self._listeners: dict[socket.socket, Callable[[socket.socket], None]] = {
            control: self._add_client,
            native: self._node.accept,
        }
        self._paths = {control: directory / CONTROL_SOCKET, native: directory / SOCKET}
        self._lock_status = (directory / LOCK).stat()
        self._clients = {starter: b""}
        """Each control connection, oldest first, and its identity once that has arrived."""
        self._descriptors: tuple[int, ...] = ()
        self._offer: Notice = {}

    def run(self) -> None:
        """Serve, and report any failure to the clients."""
        structlog.configure(processors=[structlog.processors.format_exc_info, self._send_event])
        logging.basicConfig(handlers=[_StructlogHandler()], format="%(message)s", force=True)
        tune_process()
        loop_factory = import_module("uvloop").new_event_loop if find_spec("uvloop") else None
        try:
            with real_time.read_directly(), asyncio.Runner(loop_factory=loop_factory) as runner:
                runner.run(self._node.run(self._serve, is_locked=True))
        except Exception as error:
            for client in self._clients:
                send_failure(client, translate_error(error, self._directory))

    def disconnect_clients(self) -> None:
        for client in self._clients:
            client.close()

    async def _serve(self, node: Node) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), stop_signal()
        if isinstance(self._loop, asyncio.BaseEventLoop):  # uvloop's is not one
            node.inactive_fast_paths.add("uvloop")
        with ExitStack() as stack:
            try:
                self._offer_answers(node, stack.enter_context(AnswerPublisher(node)))
            except OSError as error:
                node.inactive_fast_paths.add("memfd")
                log.info("every read is a request, for lack of shared memory", reason=str(error))
            self._add_client(self._starter)
            self._watch_listeners()
            await self._keep_reachable([self._stop, node.failed])
        for each in (*self._listeners, *self._clients):
            self._loop.remove_reader(each)
        self._listeners.clear()
        for client in self._clients:
            send_notice(client, STOPPING)

    def _offer_answers(self, node: Node, publisher: AnswerPublisher) -> None:
        # Closing any descriptor of the memory releases its lock. With one below and one above the
        # directory's lock, a killed node releases the memory's lock first in either closing order.
        os.dup2(publisher.descriptors[0], 0, inheritable=False)
        lock = self._lock_status.st_dev, self._lock_status.st_ino
        self._offer = {"format": FORMAT, "store": str(node.config.id), "lock": lock}
        self._descriptors = publisher.descriptors

    async def _keep_reachable(self, endings: list[asyncio.Future[None]]) -> None:
        """Restore deleted sockets until one of the futures completes.

        A socket must be missing twice, because a new file would make `rm -r` fail. If the lock file
        is gone too, this node may not create one, so it stops and its clients start another.
        """
        missing: list[socket.socket] = []
        while not any(each.done() for each in endings):
            were_missing, missing = missing, self._list_missing()
            if missing and missing == were_missing:
                try:
                    require_in_place(str(self._directory / LOCK), self._lock_status)
                except StorageFailed:
                    return
                for listener in missing:
                    self._restore(listener)
                missing = []
            await asyncio.wait(endings, timeout=SOCKET_CHECK_S, return_when="FIRST_COMPLETED")

    def _list_missing(self) -> list[socket.socket]:
        return [each for each, path in self._paths.items() if not os.path.lexists(path)]

    def _restore(self, listener: socket.socket) -> None:
        self._loop.remove_reader(listener)
        with suppress(OSError):  # A later check tries again.
            listen_again(listener, self._paths[listener])
            log.warning("restored a deleted socket", path=str(self._paths[listener]))
        self._watch_listeners()

    def _watch_listeners(self) -> None:
        for listener in self._listeners:
            self._loop.add_reader(listener, self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        for _ in range(socket.SOMAXCONN):
            try:
                connected, _address = listener.accept()
            except BlockingIOError:
                return
            except OSError:  # The process is out of descriptors, and the socket stays readable.
                self._loop.remove_reader(listener)
                self._loop.call_later(ACCEPT_PAUSE_S, self._watch_listeners)
                return
            self._listeners[listener](connected)

    def _add_client(self, client: socket.socket) -> None:
        client.setblocking(False)
        self._clients[client] = b""
        self._loop.add_reader(client, self._read, client)

    def _read(self, client: socket.socket) -> None:
        if self._stop.done():
            return
        try:
            received = client.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            received = b""
        if not received:
            self._remove_client(client)
        elif not self._clients[client]:
            self._clients[client] = received
            send_ready(client, self._descriptors, self._offer)

    def _remove_client(self, client: socket.socket) -> None:
        self._clients[client] = b""
        if self._identity in self._clients.values():
            del self._clients[client]
            self._loop.remove_reader(client)
            client.close()
        else:
            self._stop.set_result(None)

    def _send_event(self, logger: object, method: str, event: EventDict) -> EventDict:
        """Every client gets warnings and errors, and only the oldest gets the rest."""
        clients = list(self._clients)
        for client in clients if parse_level(method) >= logging.WARNING else clients[:1]:
            send_notice(client, LOG, method=method, event=event)
        raise structlog.DropEvent


class _StructlogHandler(logging.Handler):
    """Forwards what libraries log, such as an exception in an asyncio callback."""

    def emit(self, record: logging.LogRecord) -> None:
        (log.error if record.levelno >= logging.ERROR else log.warning)(self.format(record))
