"""The connections of one process to an exclusive store, which share its node."""

import asyncio
import os
from pathlib import Path
from threading import RLock

from dynamo.storage.files import DirectoryInUse
from dynamo.wire.embedded import Attachment
from dynamo_node.embedded.node_thread import NodeThread
from dynamo_node.embedded.shared.exiting import release_leases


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


def _require_not_inherited(directory: Path) -> None:
    """Raise DirectoryInUse if a parent process had the store open at the fork."""
    if _REGISTRY.is_inherited(directory):
        raise DirectoryInUse(
            f"{directory} was open when this process was forked; to share it, pass shared=True "
            "to every `Embedded`"
        )


class ExclusiveAttachment:
    def __init__(self, directory: Path, partitions: int) -> None:
        self._directory, self._partitions = directory, partitions

    async def __aenter__(self) -> Attachment:
        _require_not_inherited(self._directory)
        release_leases(self._directory)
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
