"""Whatever the umask, no other user can read a file with users' data or secrets."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from dynamo.toolkit.process.files import create_private_directory
from dynamo_client import backups, connect
from dynamo_client.cli.session import load_token
from dynamo_node import LocalCluster
from dynamo_node.runtime.directory import node_directory
from dynamo_shop.tools.batch.parquet import open_writer
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.sink.mailbox import Mailbox

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def _open_umask() -> Iterator[None]:
    before = os.umask(0)
    yield
    assert os.umask(before) == 0, "a library must not change the umask"


def read_mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def list_public(directory: Path) -> list[str]:
    """Return the files that the group or others could read if `directory` were open."""
    found = []
    for path in directory.iterdir():
        if read_mode(path) & 0o077:
            found += list_public(path) if path.is_dir() else [path.name]
    return found


def open_up(directory: Path) -> None:
    for path in (directory, *directory.rglob("*")):
        path.chmod(0o755 if path.is_dir() else 0o644)


async def test_a_store_and_its_copies_are_private(tmp_path: Path) -> None:
    (tmp_path / "old.jsonl.partial").touch()
    async with LocalCluster(1, path=tmp_path / "data") as cluster, connect(cluster.seeds) as db:
        await db.table("session").put("token", "dora")
        await backups.snapshot(db, tmp_path / "snapshot")
        await backups.create_backup(db, tmp_path / "backups")
        for name in ("old.jsonl", "new.jsonl", "new.csv.gz", "new.parquet"):
            await backups.export_table(db, "session", tmp_path / name)
    load_token(tmp_path / "session")
    assert not list_public(tmp_path)
    store = tmp_path / "data/n1"
    assert {read_mode(file) for file in (*store.glob("log-*"), store / "table/data.mdb")} == {0o600}


@pytest.mark.parametrize("kind", ["its own", "shared", "a volume of root"])
def test_a_node_tightens_its_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    for name in ("log-1", "table/data.mdb", "damaged-1/log-1", "recovered-2/table/data.mdb"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    open_up(tmp_path)
    mode = {"its own": 0o755, "shared": 0o1777, "a volume of root": 0o775}[kind]
    tmp_path.chmod(mode)
    chmod = Path.chmod

    def refuse_volume(path: Path, mode: int) -> None:
        if path == tmp_path:
            raise PermissionError
        chmod(path, mode)

    with monkeypatch.context() as patch:
        if kind == "a volume of root":
            patch.setattr(Path, "chmod", refuse_volume)
        with node_directory(tmp_path):
            pass
    assert not list_public(tmp_path)
    assert read_mode(tmp_path) == (0o700 if kind == "its own" else mode)


def test_only_the_directory_itself_is_private(tmp_path: Path) -> None:
    create_private_directory(tmp_path / "srv/data")
    assert (read_mode(tmp_path / "srv"), read_mode(tmp_path / "srv/data")) == (0o777, 0o700)


def test_the_shop_keeps_mails_payments_and_analytics_private(tmp_path: Path) -> None:
    for _ in ("new", "existing"):
        Mailbox(tmp_path / "mails").save(b"Message-ID: <reset@shop>\r\n\r\nlink")
        with Ledger(tmp_path / "ledger.db"), open_writer(tmp_path / "analytics"):
            assert not list_public(tmp_path)
        assert not list_public(tmp_path / "mails")
        open_up(tmp_path)
