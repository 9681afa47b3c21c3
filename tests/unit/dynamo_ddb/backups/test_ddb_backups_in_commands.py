"""The gateway's on-demand backups in `dynamo backup` and `dynamo restore`."""

import json
import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from drivers.ddb_backups import EVERY_TYPE, back_up, draw_name, read_items, restore
from drivers.ddb_clients import Client, build_index, create_client, create_table, refused, wire
from typer.testing import CliRunner

from dynamo.errors import InvalidRequest
from dynamo_client import sync, sync_backups
from dynamo_client.backups.single_table.on_demand import refuse_if_superseded
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.cli import app
from dynamo_ddb.backups.options import BackupOptions, temporary_backups
from dynamo_ddb.threaded import ThreadedGateway
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow

UNITS = {"ReadCapacityUnits": 3, "WriteCapacityUnits": 4}
ON_DEMAND = {"OnDemandThroughput": {"MaxReadRequestUnits": 5000}}
SETTINGS = {
    "provisioned": {
        "BillingMode": "PROVISIONED",
        "ProvisionedThroughput": UNITS,
        "GlobalSecondaryIndexes": [
            build_index("by-kind", "kind") | {"ProvisionedThroughput": UNITS}
        ],
        "LocalSecondaryIndexes": [
            build_index("local", "pk", "kind", projection="INCLUDE", NonKeyAttributes=["b", "a"])
        ],
        "TableClass": "STANDARD_INFREQUENT_ACCESS",
    },
    "on demand": {
        **ON_DEMAND,
        "GlobalSecondaryIndexes": [build_index("by-kind", "kind", "sk") | ON_DEMAND],
        "StreamSpecification": {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"},
        "DeletionProtectionEnabled": True,
    },
}


@pytest.fixture
def dynamo(seeds: str, options: BackupOptions) -> Any:
    environment = {"DYNAMO_BACKUP_KEY_FILE": str(options.key_file)}
    start = ["--seeds", seeds, "--timeout-ms", "20000"]
    return lambda *words: CliRunner().invoke(app, [*start, *map(str, words)], env=environment)


def copy_backups(options: BackupOptions, location: Path, *arns: str) -> list[Path]:
    """Give a test a location of its own; return the backups' directories."""
    names = [f"dynamodb/{arn.rpartition('/')[2]}.1" for arn in arns]
    return [shutil.copytree(f"{options.location}/{name}", location / name) for name in names]


@pytest.mark.parametrize("settings", SETTINGS.values(), ids=SETTINGS)
def test_every_interface_restores_the_same_table(
    ddb: Client, seeds: str, options: BackupOptions, dynamo: Any, settings: dict[str, Any]
) -> None:
    """None of the copies has the TTL, so a wrong expiry is undone."""
    table = create_table(ddb, {"sk": "N", "kind": "S"}, **settings)
    ttl = {"Enabled": True, "AttributeName": "until"}
    ddb.update_time_to_live(TableName=table, TimeToLiveSpecification=ttl)
    for item in (EVERY_TYPE | wire(sk=-1), wire(pk="k" * 2000, sk=2, kind="book", until=2**32)):
        ddb.put_item(TableName=table, Item=item)
    saved, arn = read_items(ddb, table), back_up(ddb, table)
    ddb.put_item(TableName=table, Item=wire(pk="later", sk=0))
    copies = [restore(ddb, arn), draw_name(), draw_name()]
    done = dynamo("restore", options.location, "--table", table, "--as", copies[1])
    assert f"2 items in {copies[1]}" in done.stdout, done.stderr
    with sync.connect(seeds, timeout_ms=20_000) as db:
        folder, key_file = f"{options.location}/dynamodb", options.key_file
        sync_backups.restore_table(
            db, folder, table, as_table=copies[2], backup=arn, key_file=key_file
        )
        specs = [db.transactions.describe_table(copy).spec for copy in copies]
    for copy, spec in zip(copies, specs, strict=True):
        assert read_items(ddb, copy) == saved
        assert spec.expiry is None
        for varying in ("origin", "counted_ms", "statistics"):
            spec.metadata.pop(varying, None)
    assert specs[0] == specs[1] == specs[2]


def test_they_are_listed_and_verified_but_not_pruned(
    ddb: Client,
    options: BackupOptions,
    dynamo: Any,
    tmp_path: Path,
) -> None:
    table = create_table(ddb)
    ddb.put_item(TableName=table, Item=wire(pk="saved"))
    (directory,) = copy_backups(options, tmp_path, back_up(ddb, table, "first"))
    id, files = directory.stem, sorted(directory.iterdir())
    listed = dynamo("backup", "list", tmp_path)
    assert (listed.exit_code, listed.stderr) == (0, "")
    assert listed.stdout.splitlines()[1].split()[:4] == [id, "on-demand", table, "first"]
    assert f"{id}: intact, 1 item" in dynamo("backup", "verify", tmp_path).stdout
    assert dynamo("backup", "list", tmp_path, "--max-age", "1d").exit_code == 1
    assert "--table" in dynamo("restore", tmp_path).stderr
    assert table in dynamo("restore", tmp_path, "--table", "other").stderr
    assert table in dynamo("restore", tmp_path, "--table", "other", "--backup", id).stderr

    ddb.put_item(TableName=table, Item=wire(pk="later"))
    for _ in range(2):
        assert dynamo("backup", "create", tmp_path, "--full-every", 1, "--keep", 1).exit_code == 0
    for location in (tmp_path, tmp_path / "dynamodb"):
        dynamo("backup", "prune", location, "--keep", 1)
    assert sorted(directory.iterdir()) == files
    report = json.loads(dynamo("--json", "backup", "list", tmp_path).stdout)
    assert (len(report["backups"]), len(report["on_demand"])) == (1, 1)
    restoring = ("restore", tmp_path, "--table", table, "--as")
    assert dynamo(*restoring, draw_name()).stdout.startswith("2 items")
    assert dynamo(*restoring, draw_name(), "--backup", id).stdout.startswith("1 items")
    older = Manifest("2020-01-01T00:00Z", "", 0, [], {}, {})
    with pytest.raises(InvalidRequest, match=f"--backup {id}"):
        refuse_if_superseded(str(tmp_path), table, older, None)


@pytest.mark.rotating
@pytest.mark.parametrize("damage", ["flip", "remove", "manifest"])
def test_damage_is_found_before_a_table_is_created(
    ddb: Client, options: BackupOptions, dynamo: Any, tmp_path: Path, damage: str
) -> None:
    table, copy = create_table(ddb), draw_name()
    ddb.put_item(TableName=table, Item=wire(pk="saved"))
    older, newer = copy_backups(options, tmp_path, back_up(ddb, table), back_up(ddb, table))
    file = newer / ("backup.json" if damage == "manifest" else "items.000000")
    intact = file.read_bytes()
    file.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))
    if damage == "remove":
        file.unlink()
    for words in (("backup", "verify", tmp_path), ("backup", "list", tmp_path)):
        failed = dynamo(*words)
        assert (failed.exit_code, newer.stem in failed.stderr) == (1, True)
    for chosen in ((), ("--backup", newer.stem)):
        assert dynamo("restore", tmp_path, "--table", table, "--as", copy, *chosen).exit_code == 1
    assert copy not in ddb.list_tables()["TableNames"]
    assert (
        dynamo(
            "restore", tmp_path, "--table", table, "--as", copy, "--backup", older.stem
        ).exit_code
        == 0
    )
    file.write_bytes(intact)
    assert [dynamo("backup", verb, tmp_path).exit_code for verb in ("verify", "list")] == [0, 0]


def test_a_restored_table_stays_in_its_region(patient_nodes: None) -> None:
    with ThreadedCluster(1, regions="eu-west-1,us") as cluster, temporary_backups() as options:
        settings = {"backups": options, "timeout_ms": 20_000, "regions": "eu-west-1"}
        with (
            ThreadedGateway(cluster.seeds, **settings) as gateway,
            closing(create_client(gateway.endpoint)) as ddb,
        ):
            back_up(ddb, table := create_table(ddb))
        with sync.connect(cluster.seeds, timeout_ms=20_000, regions=["us"]) as db:
            for region, renames in (("eu-west-1", None), ("us", "eu-west-1=us")):
                sync_backups.restore_table(
                    db,
                    options.location,
                    table,
                    as_table=f"in-{region}",
                    key_file=options.key_file,
                    map_regions=renames,
                )
                assert [*db.transactions.describe_regions(f"in-{region}").regions] == [region]


def test_only_a_command_deletes_the_backup_of_another_cluster(
    ddb: Client, options: BackupOptions, dynamo: Any
) -> None:
    arn = back_up(ddb, create_table(ddb))
    with (
        ThreadedCluster(1) as clone,
        ThreadedGateway(clone.seeds, backups=options, timeout_ms=20_000) as gateway,
        closing(create_client(gateway.endpoint)) as other,
        refused("BackupInUseException", "dynamo backup delete"),
    ):
        other.delete_backup(BackupArn=arn)
    command = "backup", "delete", options.location, "--backup", arn
    assert dynamo(*command).exit_code == 2
    ddb.describe_backup(BackupArn=arn)
    assert dynamo(*command, "--yes").exit_code == 0
    with refused("BackupNotFoundException"):
        ddb.describe_backup(BackupArn=arn)
