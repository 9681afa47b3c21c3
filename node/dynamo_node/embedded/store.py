"""`Embedded`: a store in a directory."""

import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from dynamo.config import SUPPORTED_PARTITIONS, ClusterConfig
from dynamo.errors import InvalidRequest
from dynamo.ring.hashing import partitions_are_legal
from dynamo.toolkit.process.extras import format_install_line
from dynamo.wire.embedded import Attachment, InProcessNode
from dynamo_node.embedded.shared.attachment import SharedAttachment


class Embedded(InProcessNode):
    """A durable store in a directory, which runs while a connection is open.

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

        With `shared`, any number of this user's processes can open it. Its node then runs in a
        background process, which the first of them starts and which ends with the last.

        `initial_partitions` is the number of partitions of a new store, which never changes. Fewer
        make scans and table changes cheaper. If the store may grow into a cluster, allow four
        partitions for each future node.
        """
        if type(initial_partitions) is not int or not partitions_are_legal(initial_partitions):
            raise InvalidRequest(
                f"initial_partitions must be a power of two up to {SUPPORTED_PARTITIONS}, "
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
        self._attach: Callable[[Path, int], AbstractAsyncContextManager[Attachment]]
        if shared:
            self._attach = SharedAttachment
        else:  # Only this kind loads the node's code into the application.
            try:
                from dynamo_node.embedded.exclusive import ExclusiveAttachment
            except ModuleNotFoundError as missing:
                raise ImportError(f"{missing}; {format_install_line('embedded')}") from missing
            self._attach = ExclusiveAttachment

    def attach(self) -> AbstractAsyncContextManager[Attachment]:
        return self._attach(Path(os.path.realpath(self.directory)), self._partitions)

    def __repr__(self) -> str:
        return f"Embedded({str(self.directory)!r}{', shared=True' if self.shared else ''})"
