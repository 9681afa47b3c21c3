"""Keys, ids and data directories are synced into their parent directories when created."""

import errno
import os
from pathlib import Path

import pytest

from dynamo.toolkit.process.files import create_directory
from dynamo_node.runtime.directory import cluster_id, node_directory
from dynamo_shop.services.vault.encryption import KEY_BYTES, load_or_create_key


@pytest.fixture
def synced_names(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The entries that each directory had when it was synced."""
    names: set[str] = set()
    fsync = os.fsync

    def record(descriptor: int) -> None:
        fsync(descriptor)
        if os.path.isdir(descriptor):
            names.update(os.listdir(descriptor))

    monkeypatch.setattr(os, "fsync", record)
    return names


def test_the_vault_key_and_its_parents_are_synced(tmp_path: Path, synced_names: set[str]) -> None:
    create_directory(tmp_path / "srv/shop")
    load_or_create_key(tmp_path / "srv/shop/vault.key")
    assert synced_names == {"srv", "shop", "vault.key"}


def test_the_cluster_id_and_node_directory_are_synced(
    tmp_path: Path, synced_names: set[str]
) -> None:
    cluster_id(tmp_path / "srv/data")
    assert synced_names == {"srv", "data", "cluster-id"}
    with node_directory(tmp_path / "srv/data/n1"):
        assert "n1" in synced_names


def test_a_failed_key_write_leaves_no_file(tmp_path: Path) -> None:
    def fail(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        with pytest.raises(OSError, match=r"vault\.key"):
            load_or_create_key(tmp_path / "vault.key")
    assert list(tmp_path.iterdir()) == []
    assert len(load_or_create_key(tmp_path / "vault.key")) == KEY_BYTES
