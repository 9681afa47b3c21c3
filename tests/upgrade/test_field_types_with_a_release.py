"""Release 0.4.0 beside tables whose field types it does not know. This needs the git history."""

import asyncio
from pathlib import Path

import pytest
from drivers.ddb_backups import restore_to, set_recovery, wait_for_point
from drivers.ddb_clients import create_client, create_table, wire
from field_types_client import PLAIN, UNTIL
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, run
from processes.gateway_process import GatewayProcess
from samples.typed_fields import ITEMS, SPEC, check_typed, create_typed

from dynamo_bench.harness.releases import build_python_command, extract_release
from dynamo_client import Database, Field, Index, InvalidRequest, backups, connect
from dynamo_node import Embedded

pytestmark = [pytest.mark.integration, pytest.mark.long]

PROGRAM = str(Path(__file__).with_name("field_types_client.py"))
Command = tuple[str, ...]


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Command:
    directory = tmp_path_factory.mktemp("release")
    return build_python_command(extract_release("09652ea", directory, Path(__file__).parents[2]))


async def succeed(*command: str) -> None:
    program = await run(*command, seconds=90)
    assert program.status == 0, program.all_output()


async def fill_typed(db: Database) -> None:
    await create_typed(db, "typed")
    await db.transactions.table("typed").batch_put(list(ITEMS.items()))


async def test_its_clients_refuse_the_table_but_back_it_up(tmp_path: Path, old: Command) -> None:
    cluster = ClusterProcess(tmp_path / "data", 1)
    async with cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        await fill_typed(db)
        await db.transactions.create_table("expiring", expiry=SPEC.expiry)
        for step in "write", "meet":
            await succeed(*old, PROGRAM, cluster.seeds, step)
        await check_typed(db, "typed")
        dynamo = (*old, "-m", "dynamo_client.cli", "--seeds", cluster.seeds)
        await succeed(*dynamo, "backup", "create", str(tmp_path / "saved"))
    async with connect(Embedded(tmp_path / "target"), timeout_ms=20_000) as target:
        assert not (await backups.restore(target, tmp_path / "saved")).differing
        await check_typed(target, "typed")


async def test_its_gateway_still_archives_other_tables(tmp_path: Path, old: Command) -> None:
    def recover(url: str) -> list[object]:
        table = create_table(client := create_client(url))
        set_recovery(client, table)
        client.put_item(TableName=table, Item=wire(pk="key"))
        return restore_to(client, table, RestoreDateTime=wait_for_point(client, table))

    cluster = ClusterProcess(tmp_path / "data", 1)
    async with cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        await fill_typed(db)
        location = "--backup-location", str(tmp_path / "backups")
        async with GatewayProcess(cluster.seeds, *location, python=old) as gateway:
            assert await asyncio.to_thread(recover, await gateway.endpoint()) == [wire(pk="key")]
        await check_typed(db, "typed")


async def test_its_cluster_gets_the_types_only_once_upgraded(tmp_path: Path, old: Command) -> None:
    async with connect(Embedded(tmp_path / "source"), timeout_ms=20_000) as db:
        await fill_typed(db)
        await db.transactions.create_table("dropped")
        await db.transactions.drop_table("dropped")
        await backups.snapshot(db, saved := tmp_path / "saved")
        await db.transactions.drop_table("typed")
        await backups.snapshot(db, tmp_path / "without")
    by_id = Index("id", Field("id", "uuid"))
    cluster = ClusterProcess(tmp_path / "data", 1, command=(*old, "-m", "dynamo_node"))
    async with cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        with pytest.raises(InvalidRequest, match="protocol 13"):
            await backups.restore(db, saved)
        assert not (await backups.restore(db, tmp_path / "without")).differing
        with pytest.raises(InvalidRequest, match="protocol 13"):
            await backups.restore_table(db, saved, "typed")
        with pytest.raises(InvalidRequest, match="protocol 13"):
            await create_typed(db, "typed")
        await succeed(*old, PROGRAM, cluster.seeds, "write")
    upgraded = ClusterProcess(tmp_path / "data", 1)
    upgraded.port = cluster.port
    async with upgraded, connect(upgraded.seeds, timeout_ms=20_000) as db:
        with pytest.raises(InvalidRequest, match="protocol 13"):
            await db.transactions.create_index("plain", by_id)
        await succeed(*CLIENT_COMMAND, "--seeds", upgraded.seeds, "upgrade", "finalize")
        await db.transactions.create_index("plain", by_id)
        plain = db.transactions.table("plain")
        for key, value in PLAIN.items():
            for query in ("id", value["id"]), ("joined", ["north", value["n"]]):
                assert [each.value async for each in plain.query_index(*query)] == [value]
            await plain.put(key, {**value, "n": 3})
        assert [await plain.expires_at(key) for key in PLAIN] == [UNTIL, None]
        await backups.restore_table(db, saved, "typed")
        await check_typed(db, "typed")
