"""The directory of an embedded store: that of `dynamo-node up --nodes 1`, private to its owner."""

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path

from dynamo.config import ClusterConfig, NodeLimits, builtin
from dynamo.errors import InvalidRequest, StorageFailed
from dynamo.storage.files import DirectoryInUse
from dynamo.toolkit.process.files import PRIVATE_DIRECTORY, create_directory, lock_directory
from dynamo_node.config.loader import load
from dynamo_node.embedded.shared.control import wait_for_unused_node
from dynamo_node.embedded.shared.sockets import SOCKET
from dynamo_node.local.cluster_directory import LOCK, ClusterDirectory
from dynamo_node.runtime.directory import CLUSTER_ID, claim_directory

LIMITS = NodeLimits(watch_writes_max=10_000, watch_bytes_max=512 << 10)
"""A server's history for change streams would take 50 MB, even if the store has a single item."""
_OWN_NAMES = (LOCK, SOCKET, CLUSTER_ID, "founding", "n1", "lost+found")
"""What a directory without cluster.yml may hold, besides hidden files."""


@contextmanager
def open_directory(
    path: Path, *, is_locked: bool, partitions: int
) -> Iterator[tuple[ClusterDirectory, ClusterConfig]]:
    """Create, protect and lock the directory. `partitions` applies to a new store.

    Raises InvalidRequest, StorageFailed, OSError.
    """
    directory = ClusterDirectory(path)
    make_private(directory)
    if not is_locked:
        wait_for_unused_node(path)
    with nullcontext() if is_locked else hold_lock(path / LOCK):
        file = directory.config_file
        requested = load(file) if file.exists() else _build_config(partitions)
        _require_embeddable(path, requested)
        config = directory.adopt(requested)
        me = config.nodes[0]
        with hold_lock(Path(me.data) / "node.lock"):
            claim_directory(Path(me.data), config.id, me.name)
            yield directory, config


def require_one_member(path: Path, members: Sequence[str]) -> None:
    """Raise InvalidRequest if the store has grown into a cluster."""
    if len(members) > 1:
        raise InvalidRequest(
            f"{path} belongs to a cluster of {len(members)} nodes or workers "
            f"({', '.join(members):.100}); run them with `dynamo-node` and connect by address"
        )


@contextmanager
def hold_lock(file: Path) -> Iterator[None]:
    """Only a lock that is held raises DirectoryInUse, because a caller may wait for that."""
    with ExitStack() as stack:
        try:
            stack.enter_context(lock_directory(file, "process", DirectoryInUse))
        except DirectoryInUse as error:
            if not isinstance(error.__cause__, BlockingIOError):
                raise StorageFailed(
                    f"cannot use {file.parent}: {error.__cause__}; an embedded store needs a "
                    "writable directory, even for reads"
                ) from error.__cause__
            raise DirectoryInUse(
                f"{error}; to share it, pass shared=True to every `Embedded`, or serve it with "
                "`dynamo-node up` and connect by address"
            ) from None
        yield


def _build_config(partitions: int) -> ClusterConfig:
    config = builtin(1)
    return replace(config, partitions=partitions, nodes=(replace(config.nodes[0], limits=LIMITS),))


def make_private(directory: ClusterDirectory) -> None:
    """Create the directory, or check that it is this user's store. Raises InvalidRequest."""
    path = directory.path
    if str(path).encode(errors="replace").decode() != str(path):
        raise InvalidRequest(f"the path {str(path)!r} is not valid UTF-8; choose another directory")
    if path.exists() and not path.is_dir():
        raise InvalidRequest(f"{path} is a file; an embedded store needs a directory")
    create_directory(path, PRIVATE_DIRECTORY)
    status = path.stat()
    if status.st_uid != os.geteuid():
        raise InvalidRequest(
            f"{path} belongs to another user (uid {status.st_uid}); open it as that user, or "
            "choose a new directory"
        )
    names = {name for name in os.listdir(path) if not name.startswith(".")}
    is_store = {directory.config_file.name, CLUSTER_ID} <= names
    if not is_store and (foreign := names.difference(_OWN_NAMES)):
        raise InvalidRequest(
            f"{path} holds {min(foreign)} but no embedded store; choose an empty or new directory"
        )
    if stat.S_IMODE(status.st_mode) != PRIVATE_DIRECTORY:
        path.chmod(PRIVATE_DIRECTORY)


def _require_embeddable(path: Path, config: ClusterConfig) -> None:
    require_one_member(path, [node.name for node in config.nodes])
    me = config.nodes[0]
    for setting, is_set in (
        ("security.tls", config.security.tls is not None),
        ("workers", me.workers != 1),
        ("durability: memory", me.durability == "memory"),
    ):
        if is_set:
            raise InvalidRequest(
                f"{path / 'cluster.yml'} sets {setting}, which an embedded store cannot apply; "
                "remove that, or serve the directory with `dynamo-node up`"
            )
