"""`Embedded`, and the sharing of one node among a process's connections to a directory."""

import asyncio
import os
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from threading import RLock

from dynamo.config import ClusterConfig
from dynamo.errors import InvalidRequest
from dynamo.ring.hashing import PARTITIONS_MAX, partitions_are_legal
from dynamo.storage.files import DirectoryInUse
from dynamo.wire.in_process import Attachment, InProcessNode
from dynamo_node.embedded.node_thread import NodeThread
from dynamo_node.embedded.sharing import SharedAttachment, is_inherited


class Embedded(InProcessNode):
    """A durable store in a directory, which runs in this process while a connection is open.

    Pass it to `connect` or `Client`, asyncio or blocking, in place of the seeds. Opening raises
    DirectoryInUse if another process has the directory and the two do not share it, InvalidRequest
    if it cannot hold an embedded store, CorruptData if the data is damaged, and StorageFailed.
    """

    def __init__(
        self,
        directory: str | os.PathLike[str],
        *,
        shared: bool = False,
        initial_partitions: int = ClusterConfig.partitions,
    ) -> None:
        """Opening creates `directory` if it is missing, and makes it private to this user.

        With `shared`, any number of this user's processes can open it. One of them runs the store,
        and another takes over when that one closes it, exits or is killed.

        `initial_partitions` is the Q that a new store gets and keeps. Fewer make scans and table
        changes cheaper, but a cluster that grows from the store should have four per node.
        """
        if type(initial_partitions) is not int or not partitions_are_legal(initial_partitions):
            raise InvalidRequest(
                f"initial_partitions must be a power of two up to {PARTITIONS_MAX}, "
                f"not {initial_partitions!r}"
            )
        self._partitions = initial_partitions
        if type(shared) is not bool:
            raise InvalidRequest(f"shared must be True or False, not {shared!r}")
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
        self.directory, self.shared = Path(name).expanduser().absolute(), shared

    def attach(self) -> AbstractAsyncContextManager[Attachment]:
        directory = Path(os.path.realpath(self.directory))
        if _REGISTRY.is_inherited(directory) or (not self.shared and is_inherited(directory)):
            raise DirectoryInUse(
                f"{directory} was open when this process was forked; to share it, pass shared=True "
                "to every `Embedded`"
            )
        if self.shared:
            return SharedAttachment(directory, self._partitions)
        return _ExclusiveAttachment(directory, self._partitions)

    def __repr__(self) -> str:
        return f"Embedded({str(self.directory)!r}{', shared=True' if self.shared else ''})"


class _Registry:
    """Starts a directory's node for its first connection, and stops it after its last."""

    def __init__(self) -> None:
        self._pid, self._lock = os.getpid(), RLock()
        self._latest: dict[Path, NodeThread] = {}
        self._users: dict[NodeThread, int] = {}
        self._inherited: dict[Path, NodeThread] = {}

    def disown(self) -> None:
        """A forked child has its parent's open LMDB environments, but none of its threads."""
        self._inherited |= self._latest
        self._pid, self._lock, self._latest, self._users = os.getpid(), RLock(), {}, {}

    def is_inherited(self, directory: Path) -> bool:
        if self._pid != os.getpid():  # A fork made from C skips Python's fork hooks.
            self.disown()
        return directory in self._inherited

    def acquire(self, directory: Path, partitions: int) -> NodeThread:
        with self._lock:
            if (node := self._latest.get(directory)) is not None:
                node.fail_if_displaced()
            if node is None or node not in self._users or node.has_failed:
                node = self._latest[directory] = NodeThread(
                    directory, after=node, partitions=partitions
                )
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


class _ExclusiveAttachment:
    def __init__(self, directory: Path, partitions: int) -> None:
        self._directory, self._partitions = directory, partitions

    async def __aenter__(self) -> Attachment:
        self._node = _REGISTRY.acquire(self._directory, self._partitions)
        try:
            await asyncio.wrap_future(self._node.started)
        except BaseException:
            _REGISTRY.release(self._node)
            raise
        return Attachment(self._node.open_socket, self._node.find_reader)

    async def __aexit__(self, *_: object) -> None:
        if _REGISTRY.release(self._node):
            await asyncio.wrap_future(self._node.stopped)
