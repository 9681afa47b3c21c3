"""The settings that tables have after a restore."""

from dataclasses import replace
from pathlib import Path

import pytest

from dynamo.config import builtin
from dynamo_client import backups, connect
from dynamo_client.backups.snapshots.table_settings import fit_settings
from dynamo_node import LocalCluster


def build_cluster(n: int = 3) -> LocalCluster:
    config = replace(builtin(3), partitions=16)
    cart = replace(config.tables[0], n=n, r=n // 2 + 1, w=n // 2 + 1)
    return LocalCluster(config=replace(config, tables=(cart,)))


@pytest.mark.slow
async def test_a_backup_taken_while_n_changes_restores_the_new_settings(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    keys = [f"k{number}" for number in range(12)]
    async with build_cluster() as old, connect(old.seeds, timeout_ms=20_000) as db:
        await db.create_table("stock", conflict_rule="strong", n=2, timeout_ms=20_000)
        await db.create_table("tags", conflict_rule="lww", n=2, timeout_ms=20_000)
        for key in keys:
            await db.strong("stock").put(key, 1)
        await old.stop("n3")  # keeps both changes from finishing
        await db.alter_table("tags", n=3, r=1, w=3, timeout_ms=20_000)
        await db.alter_table("stock", n=3, timeout_ms=20_000)
        await backups.create_backup(db, tmp_path)
        assert all(db.view().table(name).extra for name in ("stock", "tags"))
    async with build_cluster(n=1) as new, connect(new.seeds, timeout_ms=20_000) as db:
        await backups.restore(db, tmp_path)
        quorums = {name: (t["n"], t["r"], t["w"]) for name, t in (await db.tables()).items()}
        assert quorums == {"cart": (1, 1, 1), "stock": (3, 2, 2), "tags": (3, 1, 3)}
        assert [item.value for item in await db.strong("stock").batch_get(keys)] == [1] * len(keys)
    assert caplog.text.count("dynamo table alter") == 1
    assert "`dynamo table alter cart n=3 r=2 w=2`" in caplog.text


@pytest.mark.parametrize(
    ("saved", "holders", "expected"),
    [
        ({"n": 5, "r": 3, "w": 3}, 3, (3, 2, 2)),
        ({"n": 5, "r": 1, "w": 5}, 3, (3, 1, 3)),
        ({"n": 3, "r": 2, "w": 2}, 1, (1, 1, 1)),
        ({"n": 3, "r": 1, "w": 2}, 5, (3, 1, 2)),
        ({"n": 3, "r": 1, "w": 1, "extra": 2}, 3, (3, 2, 2)),
    ],
)
def test_quorums_fit_the_cluster(
    saved: dict[str, int], holders: int, expected: tuple[int, int, int]
) -> None:
    fitted = fit_settings(saved, holders)
    assert (fitted["n"], fitted["r"], fitted["w"]) == expected
