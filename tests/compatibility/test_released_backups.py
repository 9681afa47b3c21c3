"""Single tables come back from a release's snapshot, and from its gateway's on-demand backups."""

import json
from pathlib import Path

import pytest
from deployment import extract
from drivers.backup_checks import dynamo, one_node
from regional_sample import DELETED, GATEWAY_BACKUPS, PARCELS, STAGES, build_parcel
from transaction_sample import ACCOUNTS, INTENTS, TRANSFERS, count_intents

from dynamo_client import backups

pytestmark = pytest.mark.slow


@pytest.mark.recorded("dynamodb-output.json")
@pytest.mark.parametrize(
    "processes", [1, pytest.param(3, marks=[pytest.mark.integration, pytest.mark.long])]
)
async def test_interrupted_transactions_are_decided(
    release: Path, tmp_path: Path, processes: int
) -> None:
    extract(release / "data", tmp_path, "snapshot")
    assert count_intents(tmp_path / "snapshot") >= INTENTS
    async with one_node() as (_, db):
        for table in ("accounts", "transfers"):
            await backups.restore_table(db, tmp_path / "snapshot", table, processes=processes)
        accounts, transfers = map(db.transactions.table, ("accounts", "transfers"))
        assert {each.key.decode(): each.value async for each in accounts.scan()} == ACCOUNTS
        assert {each[:2]: each.value async for each in transfers.scan()} == TRANSFERS


@pytest.mark.recorded("regional.tar.xz")
async def test_the_commands_read_on_demand_backups(release: Path, tmp_path: Path) -> None:
    extract(release / "regional", tmp_path, GATEWAY_BACKUPS, "backup.key")
    location, key = tmp_path / GATEWAY_BACKUPS, ("--key-file", tmp_path / "backup.key")
    listed = json.loads((await dynamo("", "--json", "backup", "list", location)).stdout)
    assert [each["table"] for each in listed["on_demand"]] == [PARCELS, DELETED]
    assert (await dynamo("", "backup", "verify", location, *key)).exit_code == 0
    async with one_node() as (seeds, db):
        for table, stage in ((PARCELS, STAGES[0]), (DELETED, STAGES[2])):
            restored = await dynamo(seeds, "restore", location, "--table", table, *key)
            assert restored.exit_code == 0, restored.stderr
            found = db.transactions.table(table).query_index("by-place", ("FR", "Lyon"))
            assert [each.value async for each in found] == [build_parcel(stage)]
