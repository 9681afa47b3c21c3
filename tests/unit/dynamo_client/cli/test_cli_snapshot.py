"""`dynamo snapshot` and `dynamo restore`: output, resuming and errors."""

import json
import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from fakes.cluster_thread import ClusterThread, cluster_thread
from typer.testing import CliRunner

from dynamo.errors import Code, Failure
from dynamo.messages.snapshot import DIGESTS_REQUEST, PUT_RESTORED
from dynamo.model.types import NodeId
from dynamo_client import Database, sync
from dynamo_client.backups.snapshots import manifest as manifest_module
from dynamo_client.backups.snapshots.snapshot_writer import SnapshotSources
from dynamo_client.cli import app


@pytest.fixture
def old() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


@pytest.fixture
def new() -> Iterator[ClusterThread]:
    with cluster_thread() as cluster:
        yield cluster


def dynamo(cluster: ClusterThread, *words: object) -> Any:
    return CliRunner().invoke(app, ["--seeds", cluster.seeds, *map(str, words)])


@pytest.mark.slow
def test_snapshot_restores_into_another_cluster(
    old: ClusterThread, new: ClusterThread, tmp_path: Path
) -> None:
    backup = tmp_path / "backup"
    for number in range(30):
        dynamo(old, "put", "cart", f"k{number}", number)
    report = json.loads(dynamo(old, "--json", "snapshot", backup).stdout)
    size = (backup / "records").stat().st_size
    assert report == {"directory": str(backup), "items": 30, "bytes": size, "lacking": {}}
    again = dynamo(old, "snapshot", backup)
    assert (again.exit_code, "exists already" in again.stderr) == (2, True)
    restored = dynamo(new, "restore", backup)
    assert (restored.exit_code, restored.stdout[:15]) == (0, "30 items, as of")
    assert dynamo(new, "get", "cart", "k7").stdout == "7\n"
    refused = dynamo(new, "restore", backup)
    assert (refused.exit_code, "already fully restored" in refused.stderr) == (2, True)


@pytest.mark.slow
def test_restore_passes_on_its_options_or_refuses_them(old: ClusterThread, tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    assert dynamo(old, "put", "cart", "k", "v", "--ttl", "1h").exit_code == 0
    dynamo(old, "snapshot", backup)
    for name, options in (("expiring", ()), ("kept", ("--ignore-ttl",))):
        assert (
            dynamo(old, "restore", backup, "--table", "cart", "--as", name, *options).exit_code == 0
        )
        dynamo(old, "export", name, tmp_path / f"{name}.jsonl")
        assert ("expires" in (tmp_path / f"{name}.jsonl").read_text()) == (name == "expiring")
    for *words, wrong in (
        ("--ignore-ttl",),
        ("--overwrite",),
        ("--only-users", "--ignore-ttl"),
        ("--abort", "--table", "cart", "--ignore-ttl"),
        ("--table", "cart", "--discard-existing"),
    ):
        refused = dynamo(old, "restore", backup, *words, wrong)
        assert (refused.exit_code, wrong in refused.stderr) == (2, True)


@pytest.mark.slow
def test_digest_comparison_waits_for_an_unreachable_node(
    old: ClusterThread, new: ClusterThread, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Failing here would force the whole snapshot to be sent again."""
    dynamo(old, "put", "cart", "k", "v")
    dynamo(old, "snapshot", tmp_path / "backup")
    ask, away = Database.ask, ["n2", "n3"]

    async def starts_again(db: Database, node: NodeId, kind: int, *rest: Any, **more: Any) -> Any:
        if kind == DIGESTS_REQUEST and node in away:
            away.remove(node)
            raise Failure(Code.NOT_SERVING, "not linked").error()
        return await ask(db, node, kind, *rest, **more)

    monkeypatch.setattr(Database, "ask", starts_again)
    assert dynamo(new, "restore", tmp_path / "backup").exit_code == 0
    assert not away


def restoring(cluster: ClusterThread) -> set[str]:
    """The nodes that still expect records."""
    with sync.connect(cluster.seeds) as db:
        return {name for name, node in db.status()["nodes"].items() if node["restoring"]}


def test_completed_snapshot_is_durable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rename must be durable too, because the next run deletes a partial directory."""
    manifest = manifest_module.Manifest("now", "", 16, [], {}, {})
    synced: list[tuple[str, list[str]]] = []
    fsync = os.fsync

    def noted(handle: int) -> None:
        path = Path(f"/proc/self/fd/{handle}").readlink()
        synced.append((path.name, sorted(os.listdir(path)) if path.is_dir() else []))
        fsync(handle)

    monkeypatch.setattr(os, "fsync", noted)
    with manifest_module.new_snapshot(str(tmp_path / "backup"), manifest):
        pass
    assert ("backup.partial", ["manifest.json", "records"]) in synced
    assert synced[-1] == (tmp_path.name, ["backup"])


@pytest.mark.slow
def test_restore_names_a_table_with_another_rule(
    old: ClusterThread, new: ClusterThread, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dynamo(old, "snapshot", tmp_path / "backup")
    whole = manifest_module.read_manifest(str(tmp_path / "backup"))
    other = replace(whole, tables=[{**whole.tables[0], "name": "session"}])
    monkeypatch.setattr("dynamo_client.backups.snapshots.manifest.read_manifest", lambda _: other)
    refused = dynamo(new, "restore", tmp_path / "backup")
    needed = "session has the conflict rule lww, but its backup needs siblings"
    assert (refused.exit_code, needed in refused.stderr) == (2, True)


@pytest.mark.slow
def test_a_restore_that_lost_records_stays_closed(
    old: ClusterThread, new: ClusterThread, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dynamo(old, "put", "cart", "k", "old")
    dynamo(old, "snapshot", tmp_path / "backup")
    ask = Database.ask

    async def lose(db: Database, node: NodeId, kind: int, *rest: Any, **more: Any) -> Any:
        return None if kind == PUT_RESTORED else await ask(db, node, kind, *rest, **more)

    with monkeypatch.context() as patched:
        patched.setattr(Database, "ask", lose)
        restored = dynamo(new, "restore", tmp_path / "backup")
    assert (restored.exit_code, "1 partitions differ" in restored.stderr) == (1, True)
    assert "being restored" in dynamo(new, "--timeout-ms", 2000, "get", "cart", "k").stderr
    assert "`dynamo restore --abort`" in dynamo(new, "status").stdout
    assert dynamo(new, "restore", "--abort").exit_code == 0
    assert dynamo(new, "restore", "--abort").exit_code == 2
    assert dynamo(new, "put", "cart", "k", "meanwhile").exit_code == 0
    refused = dynamo(new, "restore", tmp_path / "backup")
    assert (refused.exit_code, "--discard-existing" in refused.stderr) == (2, True)
    assert dynamo(new, "restore", tmp_path / "backup", "--discard-existing").exit_code == 0
    assert dynamo(new, "get", "cart", "k").stdout == "old\n"


def test_a_cluster_without_tables_can_have_a_snapshot() -> None:
    class Empty:
        def view(self) -> Any:
            return SimpleNamespace(tables={}, ring=SimpleNamespace(regions=()))

    assert not SnapshotSources(Empty()).coverage.lacking  # type: ignore[arg-type]
