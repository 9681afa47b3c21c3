"""Share a store among processes (decision 350).

Invariant: a node runs only in the process that holds the directory's lock. Every connection goes
through the holder's socket, and a process that finds no listener tries to become the holder.
To a client, a takeover is therefore a restart of its node.
"""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import RLock

from dynamo.errors import DynamoError, StorageFailed
from dynamo.storage.files import DirectoryInUse
from dynamo.wire.in_process import Attachment, LocalReader
from dynamo_node.embedded.directory import make_private
from dynamo_node.embedded.listener import Listener, connect_to_holder
from dynamo_node.embedded.node_thread import CATCH_UP_S, NodeThread
from dynamo_node.local.cluster_directory import ClusterDirectory

POLL_S = 0.01
LISTEN_WAIT_S = 2.0
"""How long opening waits for a holder without a socket, which may be exiting or about to listen."""
RESTART_PAUSE_S = 1.0
"""How long a process whose node has failed leaves the directory to the others."""


class _Process:
    """This process's part in each shared store."""

    def __init__(self) -> None:
        self.pid, self.lock = os.getpid(), RLock()
        self.nodes: dict[Path, NodeThread] = {}
        self.users: dict[Path, set[SharedAttachment]] = {}
        self.inherited: dict[Path, Callable[[], None]] = {}
        """Closes the copy of a store that a parent process had open."""
        self._pauses = ExitStack()

    def pause(self) -> None:
        """Before a fork, wait until no thread is changing a store, so the child can close it."""
        self.lock.acquire()
        if self.pid == os.getpid():
            for node in self.nodes.values():
                node.pause(self._pauses)

    def resume(self) -> None:
        self._pauses.close()
        self.lock.release()

    def disown(self) -> None:
        """A forked child has none of its parent's threads."""
        for directory, node in self.nodes.items():
            if (close := node.disown()) is not None:
                self.inherited[directory] = close
        self.pid, self.lock, self.nodes, self.users = os.getpid(), RLock(), {}, {}
        self._pauses.close()


_PROCESS = _Process()
os.register_at_fork(
    before=_PROCESS.pause, after_in_parent=_PROCESS.resume, after_in_child=_PROCESS.disown
)


def is_inherited(directory: Path) -> bool:
    """Return whether this process has the files of a store that its parent ran."""
    return directory in _PROCESS.inherited


class SharedAttachment:
    """One connection's use of a shared store. A process's last one stops its node, if it has it."""

    def __init__(self, directory: Path, partitions: int) -> None:
        self._directory, self._partitions = directory, partitions

    async def __aenter__(self) -> Attachment:
        if _PROCESS.pid != os.getpid():  # A fork made from C skips Python's fork hooks.
            _PROCESS.disown()
        with _PROCESS.lock:
            _PROCESS.users.setdefault(self._directory, set()).add(self)
        try:
            make_private(ClusterDirectory(self._directory))
            await self._wait_for_node()
        except BaseException as error:
            self._release()
            if isinstance(error, OSError):
                raise StorageFailed(f"cannot use {self._directory}: {error}") from error
            raise
        return Attachment(self._open_socket, self._find_reader, is_shared=True)

    async def __aexit__(self, *_: object) -> None:
        if (node := self._release()) is not None:
            await asyncio.wrap_future(node.stopped)
            with _PROCESS.lock:
                if _PROCESS.nodes.get(self._directory) is node:
                    del _PROCESS.nodes[self._directory]

    def _release(self) -> NodeThread | None:
        """Return the node that now stops, if any."""
        with _PROCESS.lock:
            users = _PROCESS.users.get(self._directory, set())
            users.discard(self)
            if users:
                return None
            _PROCESS.users.pop(self._directory, None)
            if (node := _PROCESS.nodes.get(self._directory)) is not None:
                node.stop()
            return node

    async def _wait_for_node(self) -> None:
        """If another process's node fails to start, this one tries too, and raises that error."""
        now_s = asyncio.get_running_loop().time
        deadline_s, listen_by_s = now_s() + CATCH_UP_S, now_s() + LISTEN_WAIT_S
        while now_s() < deadline_s:
            try:
                if (connected := connect_to_holder(self._directory)) is None:
                    await asyncio.wrap_future(self._take_over().started)
                    return
                if await _is_accepted(connected, deadline_s):
                    return
                listen_by_s = now_s() + LISTEN_WAIT_S
            except DirectoryInUse:
                if now_s() >= listen_by_s:
                    raise
            await asyncio.sleep(POLL_S)
        raise DirectoryInUse(
            f"the process that holds {self._directory} has not answered in {CATCH_UP_S:.0f} s; "
            "try again, or end it"
        )

    def _find_reader(self) -> LocalReader | None:
        node = _PROCESS.nodes.get(self._directory)
        return None if node is None else node.find_reader()

    def _open_socket(self) -> socket.socket:
        directory = self._directory
        if (connected := connect_to_holder(directory)) is not None:
            return connected
        node = _PROCESS.nodes.get(directory)
        failure = None if node is None else node.find_failure(within_s=RESTART_PAUSE_S)
        # The locks of a killed holder are released one by one.
        if failure is not None and not isinstance(failure, DirectoryInUse):
            raise OSError(f"the embedded store has failed: {failure}")
        if not ClusterDirectory(directory).config_file.exists():
            raise OSError(f"{directory} was deleted or moved; open the store again")
        try:
            self._take_over()
        except DirectoryInUse as error:
            raise ConnectionError(str(error)) from None
        except DynamoError as error:
            raise OSError(str(error)) from None
        if (connected := connect_to_holder(directory)) is None:
            raise ConnectionError("the embedded store has not started")
        return connected

    def _take_over(self) -> NodeThread:
        """Lock the directory and start its node. Raises DynamoError, OSError."""
        directory = self._directory
        with _PROCESS.lock, ExitStack() as stack:
            if self not in _PROCESS.users.get(directory, ()):
                raise OSError("the embedded store was closed; open it again")
            if (before := _PROCESS.nodes.get(directory)) is not None and not before.stopped.done():
                before.fail_if_displaced()
                raise DirectoryInUse(f"this process is still closing {directory}; try again")
            listener = Listener(directory)
            stack.callback(listener.close)
            if is_inherited(directory):  # Closing it any earlier would disturb the holder.
                _PROCESS.inherited[directory]()
                del _PROCESS.inherited[directory]
            node = _PROCESS.nodes[directory] = NodeThread(
                directory, after=None, listener=listener, partitions=self._partitions
            )
            stack.pop_all()
            return node


async def _is_accepted(connected: socket.socket, deadline_s: float) -> bool:
    """A running node closes an empty connection. One that is never accepted is reset instead."""
    with connected, suppress(OSError):
        connected.setblocking(False)
        connected.shutdown(socket.SHUT_WR)
        async with asyncio.timeout_at(deadline_s):
            await asyncio.get_running_loop().sock_recv(connected, 1)
        return True
    return False
