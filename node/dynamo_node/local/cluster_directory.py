"""The data directory of `dynamo-node up` and of an embedded store.

    DIR/cluster.yml   the configuration in use, with the real cluster id
    DIR/certs         with --secure: the CA, and certificates for the nodes and the client root
    DIR/encryption.key   with --secure, or created with --dynamodb-port: the encryption keys
    DIR/cluster-id    that id, chosen at creation
    DIR/founding      nodes that have never been ready; only they start with --bootstrap
    DIR/growing       nodes that `up --grow` adds, until they have their copies
    DIR/up.lock       held by the running `up` or embedded store
    DIR/n1, DIR/n2 …  one directory per node (node.lock, node.pid, data)

Any other node with an empty directory has lost its disk and must rebuild from its peers, or
acknowledged writes would vanish. `founding` is written first, so an interrupted creation resumes.
"""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path

from dynamo.config import ClusterConfig, ConfigError, SecurityConfig
from dynamo.toolkit.process.files import create_private_directory, lock_directory, write_atomically
from dynamo_node.config.loader import load
from dynamo_node.config.renderer import render
from dynamo_node.embedded.shared.control import wait_for_unused_node
from dynamo_node.local.secure import (
    create_key,
    create_secrets,
    encrypt_config,
    is_secured,
    key_path,
    secure_config,
)
from dynamo_node.runtime.directory import CannotStart, cluster_id, require_supported_size

LOCK = "up.lock"


class ClusterDirectory:
    """A local cluster's directory. Call `lock`, then `adopt`."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        self._display_path = path
        self._founders: list[str] = []
        self.added: list[str] = []
        """The new nodes of a growth that has not finished."""

    @property
    def config_file(self) -> Path:
        """The configuration file passed to the nodes."""
        return self.path / "cluster.yml"

    def lock(self) -> AbstractContextManager[None]:
        """Lock the directory. Raises CannotStart if another process holds it."""
        wait_for_unused_node(self.path)
        holder = "`dynamo-node up` or an embedded store"
        return lock_directory(self._display_path / LOCK, holder, CannotStart)

    def node(self, name: str) -> Path:
        """A node's directory."""
        return self.path / name

    def adopt(
        self, requested: ClusterConfig, *, encrypts_new: bool = False, grows: bool = False
    ) -> ClusterConfig:
        """Save and return `requested` with this directory's id and paths.

        `encrypts_new` encrypts a new cluster, which then stays encrypted. `grows` admits further
        nodes. Raises ConfigError if the directory holds another cluster, and CannotStart if the
        data of all its nodes is lost or a new cluster is too large.
        """
        create_private_directory(self.path)
        saved = load(self.config_file) if self.config_file.exists() else None
        if grows and saved is None:
            raise ConfigError("--grow", f"{self._display_path} holds no cluster; check --data")
        if saved is not None:
            require_same_cluster(saved, requested, self._display_path, grows=grows)
            if requested.security == SecurityConfig() and self._was_secured(saved):
                requested = secure_config(requested, self.path)
            elif self._was_encrypted(saved):
                allowed = saved.security.plaintext_copies
                requested = encrypt_config(requested, self.path, plaintext_copies=allowed)
            self._founders = self._read_names("founding")
            self._require_surviving_node(requested)
            unfinished, before = self._read_names("growing"), {node.name for node in saved.nodes}
            names = [node.name for node in requested.nodes]
            self.added = [name for name in names if name in unfinished or name not in before]
        elif not any(self.node(node.name).exists() for node in requested.nodes):
            require_supported_size(requested)
            self._write_founders([node.name for node in requested.nodes])
            if encrypts_new:
                requested = encrypt_config(requested, self.path)
        config = replace(
            requested,
            id=cluster_id(self.path, requested.id),
            nodes=tuple(replace(node, data=str(self.node(node.name))) for node in requested.nodes),
        )
        if is_secured(config, self.path):
            create_secrets(config, self.path)
        else:
            create_key(config, self.path)
        if config != saved:  # An embedded store must open on a full disk too.
            if self.added:
                self._write_names("growing", self.added)
            write_atomically(self.config_file, render(config))
        return config

    def mark_grown(self) -> None:
        """From now on, start the added nodes like the others."""
        self.added = []
        (self.path / "growing").unlink(missing_ok=True)

    def needs_bootstrap(self, name: str) -> bool:
        """Return whether the node may treat an empty directory as complete."""
        return name in self._founders

    def mark_bootstrapped(self, name: str) -> None:
        """From now on, treat an empty directory of this node as a lost disk."""
        if name in self._founders:
            self._write_founders([founder for founder in self._founders if founder != name])

    def _was_secured(self, saved: ClusterConfig) -> bool:
        """The directory may have been moved since, so compare with the path that was saved."""
        return is_secured(saved, Path(saved.nodes[0].data).parent)

    def _was_encrypted(self, saved: ClusterConfig) -> bool:
        key_file = str(key_path(Path(saved.nodes[0].data).parent))
        return saved.security.encryption_key_file == key_file and not self._was_secured(saved)

    def _require_surviving_node(self, requested: ClusterConfig) -> None:
        nodes = [node.name for node in requested.nodes]
        if not any(self.node(name).exists() or name in self._founders for name in nodes):
            raise CannotStart(
                f"all node directories in {self._display_path} are missing, so there is nothing to "
                f"rebuild from; remove {self._display_path} to start an empty cluster"
            )

    def _read_names(self, file_name: str) -> list[str]:
        file = self.path / file_name
        return file.read_text(encoding="utf-8").split() if file.exists() else []

    def _write_founders(self, names: Sequence[str]) -> None:
        self._founders = list(names)
        self._write_names("founding", names)

    def _write_names(self, file_name: str, names: Sequence[str]) -> None:
        write_atomically(self.path / file_name, "".join(f"{name}\n" for name in names))


def can_grow(saved: ClusterConfig, requested: ClusterConfig) -> bool:
    """Return whether `up --grow` can add the further nodes of `requested`."""
    before, after = ({node.name for node in each.nodes} for each in (saved, requested))
    return before < after and not (saved.regions or requested.regions)


def require_same_cluster(
    saved: ClusterConfig, requested: ClusterConfig, directory: Path, *, grows: bool = False
) -> None:
    """Raise ConfigError if `requested` would lose data that was stored under `saved`."""
    before = [node.name for node in saved.nodes]
    after = [node.name for node in requested.nodes]
    if sorted(before) != sorted(after) and not (grows and can_grow(saved, requested)):
        remedy = "change members with `dynamo member`"
        if can_grow(saved, requested):
            remedy = f"keep it with --nodes {len(before)}, add nodes with --grow, {remedy}"
        elif saved.regions:
            remedy = f"start it with --config {directory / 'cluster.yml'}"
        elif requested.regions:
            remedy = "add regions with `dynamo region`"
        raise ConfigError(
            "nodes",
            f"{directory} holds a cluster of {_summarize(before)}, not of {_summarize(after)}; "
            f"{remedy}, or choose another --data",
        )
    if (saved.partitions, saved.hash) != (requested.partitions, requested.hash):
        raise ConfigError(
            "cluster.partitions",
            f"{directory} was created with Q={saved.partitions}, not {requested.partitions}; "
            "restore that value or choose another --data",
        )
    for table in requested.tables:
        old = saved.table_by_id(table.id)
        if old and old.name != table.name:
            raise ConfigError(
                f"tables.{table.name}.id",
                f"{table.id} is the id of {old.name} in {directory}; choose an unused id",
            )
        same = saved.table(table.name)
        if same and same.id != table.id:
            raise ConfigError(
                f"tables.{table.name}.id",
                f"{table.id} was {same.id} in {directory}; restore that id to keep the data",
            )


def _summarize(names: Sequence[str]) -> str:
    if len(names) <= 3:
        return ", ".join(names)
    return f"{len(names)} nodes ({names[0]} … {names[-1]})"
