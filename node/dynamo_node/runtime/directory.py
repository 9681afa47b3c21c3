"""A node's data directory: lock, pid file, owner and cluster id."""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

from dynamo.config import (
    LOCAL_ID,
    NODES_MAX,
    SUPPORTED_PARTITIONS,
    WORKER_DIRECTORY,
    ClusterConfig,
    ConfigError,
    check_cluster_id,
)
from dynamo.model.types import NodeId
from dynamo.toolkit.process.files import (
    create_directory,
    create_file,
    lock_directory,
    restrict_to_owner,
    write_atomically,
)


class CannotStart(Exception):
    """The command is valid, but the environment prevents it from running."""

    status = 1


class HasLeft(CannotStart):
    """The node has left its cluster and can only start again with --join."""

    status = 3


CLUSTER_ID = "cluster-id"
"""The file next to the node directories that holds the cluster id."""
_OWNER = "owner"
"""The file in a node's directory that holds `NAME of cluster ID`."""
_DATA = (
    "log-*",
    "table",
    "damaged-*",
    "recovered-*",
    "quarantining",
    "rewrit*",
    f"{WORKER_DIRECTORY}*",
)
"""The entries of a node's directory that hold records."""


@contextmanager
def node_directory(directory: Path) -> Iterator[None]:
    """Lock a node's directory, make it private and keep `node.pid` in it. Raises CannotStart."""
    with lock_directory(directory / "node.lock", "node", CannotStart):
        restrict_data(directory)
        pid = directory / "node.pid"
        write_atomically(pid, f"{os.getpid()}\n")
        try:
            yield
        finally:
            pid.unlink(missing_ok=True)


def restrict_data(directory: Path) -> None:
    """Make a node's records private, even in a shared directory or a volume that root owns."""
    for pattern in _DATA:
        for path in directory.glob(pattern):
            restrict_to_owner(path)


def is_owned(directory: Path) -> bool:
    """Return whether a node has claimed the directory."""
    return (directory / _OWNER).exists()


def read_owner(directory: Path) -> NodeId:
    """Return the name of the node that uses `directory`. Raises CannotStart."""
    if not is_owned(directory):
        raise CannotStart(
            f"{directory} has no file `{_OWNER}`; pass a node's data directory "
            "(for a LocalCluster, create that file with the node's name in it)"
        )
    owner = (directory / _OWNER).read_text(encoding="utf-8", errors="replace")
    return NodeId(owner.partition(" of cluster ")[0])


def claim_directory(directory: Path, cluster: str, node: str) -> None:
    """Claim `directory` on first use. Raises ConfigError if another node or cluster owns it."""
    file = directory / _OWNER
    expected = f"{node} of cluster {cluster}"
    if not file.exists():
        write_atomically(file, f"{expected}\n")
    elif (owner := file.read_text(encoding="utf-8", errors="replace").strip()) != expected:
        raise ConfigError(
            f"nodes.{node}.data",
            f"{directory} holds the data of {owner}, not of {expected}; "
            "check --data and --name. A node's name and `cluster.id` cannot change: replace the "
            "node with `dynamo member commit replace`, or restore a backup into a new cluster",
        )


def identify_place(address: str, directory: Path) -> str:
    """Return a digest that a restart keeps, but a copy of the directory does not.

    A copied file has another inode. A mounted snapshot has another path, or another host.
    """
    try:
        inode = directory.stat().st_ino
    except OSError:  # The store is in memory.
        return ""
    return sha256(repr((address, os.path.realpath(directory), inode)).encode()).hexdigest()[:16]


def identify_kernel_boot() -> str:
    """Return an id that lasts until the machine restarts, also in containers; empty if unknown."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text()
    except OSError:
        return ""


def identify_host_boot() -> str:
    """Return a digest that lasts until the machine or container restarts; empty if unknown.

    A running copy with the original's address has another kernel, or another network namespace.
    """
    try:
        parts = identify_kernel_boot(), os.readlink("/proc/self/ns/net")
    except OSError:
        return ""
    return sha256(repr(parts).encode()).hexdigest()[:16] if parts[0] else ""


def cluster_id(directory: Path, configured: str = LOCAL_ID) -> str:
    """Return the cluster id stored in `directory`, creating it on first use.

    `local` accepts the stored id or generates one. Any other id must match, or ConfigError is
    raised.
    """
    file = directory / CLUSTER_ID
    if not file.exists():
        create_directory(directory)
        new_id = secrets.token_hex(16) if configured == LOCAL_ID else configured
        create_file(file, f"{new_id}\n".encode())
    id = file.read_text(encoding="ascii", errors="replace").strip()
    check_cluster_id(id)
    if configured not in (LOCAL_ID, id):
        raise ConfigError(
            "cluster.id",
            f"{directory} belongs to cluster {id}, not {configured}; "
            "correct the id or choose another --data",
        )
    return id


def require_supported_size(config: ClusterConfig, remedy: str = "use fewer") -> None:
    """Raise CannotStart if a cluster is too large to be founded. An existing one may be larger."""
    for what, count, limit in (
        ("partitions", config.partitions, SUPPORTED_PARTITIONS),
        ("nodes", len(config.nodes), NODES_MAX),
    ):
        if count > limit:
            raise CannotStart(f"a new cluster may have up to {limit} {what}, not {count}; {remedy}")
