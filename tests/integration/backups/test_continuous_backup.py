"""`dynamo backup schedule --continuous` beside a secured cluster of processes that is lost."""

from contextlib import AsyncExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from drivers.backup_checks import find_files
from processes.cluster_process import until

from dynamo_bench.chaos.lifecycle.deployment import Deployment
from dynamo_bench.chaos.lifecycle.waiting import eventually
from dynamo_bench.harness.archiver import find_latest, run_archiver

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]

PATIENCE_S = 120


async def test_the_empty_successor_does_not_displace_the_lost_cluster(tmp_path: Path) -> None:
    cluster = Deployment(tmp_path, 16, PATIENCE_S, gateways=0, is_secure=True)
    async with AsyncExitStack() as stack:
        await cluster.start(stack)
        db, location, seeds = cluster.admin, cluster.backups, ",".join(cluster.seeds)
        keys = ("--key-file", str(cluster.secrets.key_file))
        await stack.enter_async_context(run_archiver(db, seeds, location, keys, PATIENCE_S))
        await db.create_table("notes", n=1, r=1, w=1)
        await db.table("notes").put("key", "only in the log")
        await db.security.create_user("later")
        written = datetime.now(UTC) + timedelta(seconds=2)

        async def find_lag() -> str | None:
            return "not archived" if await find_latest(db, location) < written else None

        await eventually(find_lag, PATIENCE_S)
        await cluster.destroy(*cluster.members)
        await cluster.start_nodes(*cluster.members)
        await until(lambda: find_files(location, "000002-*/backup.json"), "a backup", PATIENCE_S)
        await cluster.run_with_backups("restore", options=("--at", "latest"))
        async with cluster.connect() as restored:
            assert (await restored.table("notes").get("key")).values == ["only in the log"]
            assert "later" in (await restored.security.describe())["users"]
            log = await cluster.operator.run("audit", "show")
        assert "follow log" in repr(log)
