"""Which missing replicas a snapshot tolerates."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from dynamo.config import builtin
from dynamo.errors import Unavailable
from dynamo_client import backups, connect
from dynamo_client.backups.snapshots.snapshot_writer import SnapshotSources
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow

KEYS = [f"k{number}" for number in range(40)]


async def test_backup_survives_a_host_with_two_nodes(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    config = replace(builtin(6), partitions=32)
    nodes = tuple(replace(node, host=f"h{at // 2}") for at, node in enumerate(config.nodes))
    async with (
        LocalCluster(config=replace(config, nodes=nodes)) as cluster,
        connect(cluster.seeds, timeout_ms=20_000) as db,
    ):
        await db.transactions.create_table("orders")
        await db.table("cart").batch_put([(key, 1) for key in KEYS])
        for key in KEYS:
            await db.strong("ledger").put(key, 2)
        for name in ("n1", "n2"):
            await cluster.stop(name)
        made = await backups.create_backup(db, tmp_path / "backups")
        assert sorted(made.snapshot.lacking) == ["n1", "n2"]
        assert "as fallback nodes" in caplog.text
        await cluster.stop("n3")
        with pytest.raises(Unavailable, match="partitions of table"):
            await backups.create_backup(db, tmp_path / "refused")
        assert not (tmp_path / "refused").exists()
        statuses = (await db.status())["nodes"].values()
        assert not any(node.get("snapshots_read") for node in statuses)
    async with LocalCluster(1) as new, connect(new.seeds, timeout_ms=20_000) as db:
        await backups.restore(db, tmp_path / "backups")
        assert [item.value for item in await db.table("cart").batch_get(KEYS)] == [1] * len(KEYS)
        assert [item.value for item in await db.strong("ledger").batch_get(KEYS)] == [2] * len(KEYS)


async def test_rebuilding_nodes_lack_only_their_unfinished_partitions(tmp_path: Path) -> None:
    async with (
        LocalCluster(config=replace(builtin(3), partitions=16)) as cluster,
        connect(cluster.seeds, timeout_ms=20_000) as db,
    ):
        services = {
            name: cluster.node(name).core.kernel.components.snapshots for name in ("n1", "n2")
        }
        services["n1"]._ready = set(range(16)) - {0, 1}
        services["n2"]._ready = set(range(16)) - {2}
        assert sorted((await backups.snapshot(db, tmp_path / "apart")).lacking) == ["n1", "n2"]
        services["n2"]._ready = set(range(16)) - {1, 2}
        with pytest.raises(Unavailable, match="1 partitions of table"):
            await backups.snapshot(db, tmp_path / "overlapping")


async def test_snapshot_begins_again_after_a_table_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin, names = SnapshotSources.begin, ["late"]
    async with LocalCluster(1) as cluster, connect(cluster.seeds, timeout_ms=20_000) as db:

        async def begin_after_change(*arguments: Any) -> Any:
            if names:
                await db.create_table(names.pop())
            return await begin(*arguments)

        monkeypatch.setattr(SnapshotSources, "begin", begin_after_change)
        made = await backups.snapshot(db, tmp_path / "snapshot")
    assert "late" in [table["name"] for table in made.tables]
