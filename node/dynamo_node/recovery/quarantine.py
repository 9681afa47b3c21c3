"""Stores that were moved aside within a node's directory. Nothing here deletes data.

DIR/damaged            marker with a reason: verify the store before using it
DIR/quarantining/      a move in progress, finished by the next start
DIR/damaged-N/         a quarantined store; a higher N is more recent
DIR/recovered-N/       the same, after `dynamo-node recover` has processed it
DIR/rewrit*            a copy of one without the tables that have left the region (`erasure`)
DIR/reinstate.json     the registers that the running node has yet to return (`plan`)
"""

import os
import re
from pathlib import Path

from dynamo.encryption.keyring import Keyring
from dynamo.storage.files import make_directory, sync_names
from dynamo.storage.offline import verify_store
from dynamo.toolkit.process.files import write_atomically
from dynamo_node.runtime.directory import is_owned

SUSPECT_MARKER = "damaged"
_STAGING = "quarantining"
_STORE_NAME = re.compile(r"(damaged|recovered)-[0-9]+")
_REJOINED = re.compile(r"is a member since epoch \d+, and was one before|evicted with its region")
"""The messages of `RejoinRequired`. Markers of every release hold them: storage values."""


def confirm_marker(root: Path, keyring: Keyring | None) -> str | None:
    """Return why the store must be moved aside, or None. Removes an unfounded marker.

    A bug or a bad message raises the same error on every replica, so an error is not proof.
    """
    if (root / _STAGING).exists():
        return _read_marker(root) or _read_marker(root / _STAGING)
    if not (root / SUSPECT_MARKER).exists():
        return None
    if is_from_ended_membership(root) or verify_store(str(root), keyring).problems:
        return _read_marker(root)
    (root / SUSPECT_MARKER).unlink()
    return None


def is_from_ended_membership(store: Path) -> bool:
    """Return whether the store was retired because its node was evicted, or left and rejoined."""
    return _REJOINED.search(_read_marker(store)) is not None


def move_aside(root: Path, reason: str) -> None:
    """Move the table and the log to the next `damaged-N`; a crash cannot separate them."""
    if not (root / SUSPECT_MARKER).exists():
        write_atomically(root / SUSPECT_MARKER, f"{reason}\n")
    staging = root / _STAGING
    make_directory(str(staging))
    for part in [*root.glob("log-*"), root / "table", root / SUSPECT_MARKER]:
        if part.exists():
            part.rename(staging / part.name)
    sync_names(str(staging))
    staging.rename(root / f"damaged-{_next_number(root)}")
    sync_names(str(root))


def list_stores(root: Path, *, include_recovered: bool = False) -> list[Path]:
    """Return the quarantined stores, most recent first."""
    stores = [root / name for name in _list_names(root) if _STORE_NAME.fullmatch(name)]
    selected = [store for store in stores if include_recovered or not is_recovered(store)]
    return sorted(selected, key=_number, reverse=True)


def is_store(path: Path) -> bool:
    """Return whether a directory is that of a node or a worker."""
    return is_owned(path) or (path / "table" / "data.mdb").exists()


def list_unchecked(root: Path) -> list[Path]:
    """Return the stores that only an operator or the next start will touch again."""
    recovered = filter(is_recovered, list_stores(root, include_recovered=True))
    return [*recovered, *[root / name for name in _list_names(root) if name == _STAGING]]


def _list_names(root: Path) -> list[str]:
    """The disk probe lists the stores every second, so this avoids the cost of `Path.glob`."""
    try:
        return os.listdir(root)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return []


def is_recovered(store: Path) -> bool:
    """Return whether a recovery has already processed the store."""
    return store.name.startswith("recovered-")


def mark_recovered(store: Path) -> Path:
    """Rename a quarantined store so that it is not merged twice; return its new path."""
    if is_recovered(store):
        return store
    target = store.with_name(f"recovered-{_number(store)}")
    if target.exists():
        target = store.with_name(f"recovered-{_next_number(store.parent)}")
    store.rename(target)
    sync_names(str(store.parent))
    return target


def _number(store: Path) -> int:
    return int(store.name.partition("-")[2])


def _next_number(root: Path) -> int:
    return 1 + max(map(_number, list_stores(root, include_recovered=True)), default=0)


def _read_marker(store: Path) -> str:
    marker = store / SUSPECT_MARKER
    return marker.read_text(encoding="utf-8", errors="replace").strip() if marker.exists() else ""
