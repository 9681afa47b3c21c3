"""`Embedded`, and the sharing of one node among a process's connections to a directory."""

import asyncio
import os
from pathlib import Path
from threading import RLock

from dynamo.errors import InvalidRequest
from dynamo.storage.files import DirectoryInUse
from dynamo.wire.in_process import InProcessNode, SocketSource
from dynamo_node.embedded.node_thread import NodeThread


class Embedded(InProcessNode):
    """A durable store in a directory, which runs in this process while a connection is open.

    Pass it to `connect` or `Client`, asyncio or blocking, in place of the seeds. Opening raises
    DirectoryInUse if another process has the directory, InvalidRequest if it cannot hold an
    embedded store, CorruptData if the data is damaged, and StorageFailed.
    """

    def __init__(self, directory: str | os.PathLike[str]) -> None:
        """Opening creates `directory` if it is missing, and makes it private to this user."""
        name = os.fspath(directory) if isinstance(directory, str | os.PathLike) else None
        if not isinstance(name, str) or not name or "\0" in name:
            raise InvalidRequest(
                f"{directory!r} is not a directory's path; pass one such as 'data'"
            )
        if name == ":memory:":
            raise InvalidRequest(
                "an embedded store has no ':memory:'; pass a temporary directory, or use "
                "dynamo_node.ThreadedCluster(1), which keeps its data in memory"
            )
        self.directory = Path(name).expanduser().absolute()

    def attach(self) -> "_Attachment":
        return _Attachment(self.directory)

    def __repr__(self) -> str:
        return f"Embedded({str(self.directory)!r})"


class _Registry:
    """Starts a directory's node for its first connection, and stops it after its last."""

    def __init__(self) -> None:
        self._lock = RLock()
        self._latest: dict[Path, NodeThread] = {}
        self._users: dict[NodeThread, int] = {}
        self._inherited: dict[Path, NodeThread] = {}

    def disown(self) -> None:
        """A forked child has its parent's open LMDB environments, but none of its threads."""
        self._inherited |= self._latest
        self._lock, self._latest, self._users = RLock(), {}, {}

    def acquire(self, directory: Path) -> NodeThread:
        if directory in self._inherited:
            raise DirectoryInUse(
                f"{directory} was open when this process was forked, and only one process can use "
                "an embedded store; share it through `dynamo-node up --nodes 1`"
            )
        with self._lock:
            if (node := self._latest.get(directory)) is not None:
                node.fail_if_displaced()
            if node is None or node not in self._users or node.has_failed:
                node = self._latest[directory] = NodeThread(directory, after=node)
                node.stopped.add_done_callback(lambda _: self._forget(directory))
            self._users[node] = self._users.get(node, 0) + 1
            return node

    def release(self, node: NodeThread) -> bool:
        """Return whether the node now stops."""
        with self._lock:
            if (users := self._users.pop(node, 0)) > 1:
                self._users[node] = users - 1
            elif users:
                node.stop()
            return users == 1

    def _forget(self, directory: Path) -> None:
        with self._lock:
            if (node := self._latest.get(directory)) is not None and node.stopped.done():
                del self._latest[directory]


_REGISTRY = _Registry()
os.register_at_fork(after_in_child=_REGISTRY.disown)


class _Attachment:
    def __init__(self, directory: Path) -> None:
        self._directory = directory

    async def __aenter__(self) -> SocketSource:
        self._node = _REGISTRY.acquire(Path(os.path.realpath(self._directory)))  # noqa: ASYNC240
        try:
            await asyncio.wrap_future(self._node.started)
        except BaseException:
            _REGISTRY.release(self._node)
            raise
        return self._node.open_socket

    async def __aexit__(self, *_: object) -> None:
        if _REGISTRY.release(self._node):
            await asyncio.wrap_future(self._node.stopped)
