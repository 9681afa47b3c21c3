"""DeleteBackup by a cluster that cannot prove that it took the backup."""

import asyncio
import json
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from secrets import token_hex
from typing import NamedTuple

import pytest
from drivers.ddb_backups import back_up, read_items, restore
from drivers.ddb_clients import Client, create_client, create_table, refused, wire

from dynamo.config import builtin
from dynamo_client import connect
from dynamo_client.backups.single_table import deletions
from dynamo_client.backups.snapshots.manifest import encode_fields
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.service import Service
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster
from dynamo_node.runtime import assembly

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

CONFIG = replace(builtin(1, id="a" * 16), partitions=16)
ITEM = wire(pk="price", value="real")


class Site(NamedTuple):
    """A running cluster with a gateway."""

    ddb: Client
    seeds: str
    options: BackupOptions

    def back_up(self) -> str:
        self.ddb.put_item(TableName=(table := create_table(self.ddb)), Item=ITEM)
        return back_up(self.ddb, table)

    def delete(self, arn: str) -> None:
        self.ddb.delete_backup(BackupArn=arn)
        self.check_deleted(arn)

    def check_deleted(self, arn: str) -> None:
        assert not self.ddb.list_backups()["BackupSummaries"]
        with refused("BackupNotFoundException"):
            self.ddb.describe_backup(BackupArn=arn)

    def run_upkeep(self) -> None:
        async def prune() -> None:
            async with connect(self.seeds, timeout_ms=20_000) as db:
                await Service(db, None, self.options).backups.library.prune()

        asyncio.run(prune())


@contextmanager
def running(root: Path, name: str) -> Iterator[Site]:
    options = BackupOptions(location=str(root / "backups"))
    with (
        ThreadedCluster(path=root / name, config=CONFIG) as cluster,
        ThreadedGateway(cluster.seeds, backups=options, timeout_ms=20_000) as gateway,
        closing(create_client(gateway.endpoint)) as ddb,
    ):
        yield Site(ddb, cluster.seeds, options)


def list_files(root: Path) -> list[Path]:
    return [*root.glob("backups/dynamodb/*/*")]


@pytest.mark.parametrize("has_owner", [True, False], ids=["a machine image", "a backup of 0.3.0"])
def test_a_clone_cannot_delete_a_backup_of_the_original(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_owner: bool
) -> None:
    monkeypatch.setattr(assembly, "identify_host_boot", token_hex)
    if has_owner:
        monkeypatch.setattr(assembly, "identify_place", lambda *_: "the same")
    with running(tmp_path, "real") as original:
        arn = original.back_up()
    if has_owner:
        shutil.copytree(tmp_path / "real", tmp_path / "copy")
    else:
        (manifest,) = tmp_path.glob("backups/dynamodb/*/backup.json")
        fields = json.loads(manifest.read_bytes())
        del fields["description"]["cluster"], fields["check"]
        manifest.write_bytes(encode_fields(fields))
    with running(tmp_path, "real") as original, running(tmp_path, "copy") as clone:
        clone.delete(arn)
        clone.run_upkeep()
        original.run_upkeep()
        monkeypatch.setattr(deletions, "REBUILD_GRACE", timedelta())
        clone.run_upkeep()
        assert read_items(original.ddb, restore(original.ddb, arn)) == [ITEM]
        original.delete(arn)
        clone.check_deleted(arn)
        original.run_upkeep()
    assert not list_files(tmp_path), "both have deleted it"


@pytest.mark.parametrize("is_reboot", [True, False], ids=["a reboot", "a restart"])
def test_a_cluster_deletes_its_own_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_reboot: bool
) -> None:
    monkeypatch.setattr(assembly, "identify_host_boot", token_hex if is_reboot else lambda: "one")
    with running(tmp_path, "real") as site:
        arn = site.back_up()
    with running(tmp_path, "real") as site:
        site.delete(arn)
        site.run_upkeep()
        assert bool(list_files(tmp_path)) == is_reboot
        monkeypatch.setattr(deletions, "REBUILD_GRACE", timedelta())
        site.run_upkeep()
    assert not list_files(tmp_path)
