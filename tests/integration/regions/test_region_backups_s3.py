"""A schedule backs a cluster with regions up to S3, also while a region is away."""

import os
from pathlib import Path

import pytest
from drivers.backup_checks import content, dynamo, numbers
from fakes.s3 import fake_s3
from processes import cluster_process
from processes.cluster_process import CLIENT_COMMAND, Program, until

from dynamo_client import backups, connect
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.integration, pytest.mark.long]

PLACE = "s3://bucket/prod"


async def test_a_schedule_outlives_a_region(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, generous_timeouts: None
) -> None:
    with fake_s3(monkeypatch):
        # The schedule's process must get the fake's endpoint and keys, and no other AWS settings.
        environment = {**os.environ, "PYTHONPATH": cluster_process.ENVIRONMENT["PYTHONPATH"]}
        assert environment["AWS_EC2_METADATA_DISABLED"] == "true"
        monkeypatch.setattr(cluster_process, "ENVIRONMENT", environment)
        async with (
            LocalCluster(1, tmp_path / "data", regions="eu,us,ap") as cluster,
            connect(cluster.seeds, regions=["eu"], timeout_ms=20_000) as db,
        ):
            await db.transactions.create_table("orders", regions="eu:1,us:1,ap:1", change_log=True)
            await db.transactions.table("orders").put("k", 1)
            await db.table("cart").put("early", "tea")
            options = ["--seeds", cluster.seeds, "--region", "eu", "--timeout-ms", "20000"]
            schedule = f"backup schedule {PLACE} --every 1s --keep 2".split()
            scheduler = Program(*CLIENT_COMMAND, *options, *schedule)
            try:
                await until(lambda: "000001" in scheduler.all_output(), "the first backup", 120)
                await cluster.stop("us1")
                await db.table("cart").put("late", "tea")
                await db.transactions.table("orders").put("k", 2)
                later = f"{numbers(PLACE)[-1] + 2:06}"
                await until(lambda: later in scheduler.all_output(), "later backups", 120)
            finally:
                status = await scheduler.stop(60)
                print(scheduler.all_output())
            assert status == 0
        assert (await dynamo("", "backup", "verify", PLACE)).exit_code == 0
        async with (
            LocalCluster(1, regions="eu,us,ap") as new,
            connect(new.seeds, regions=["us"], timeout_ms=20_000) as db,
        ):
            assert (await backups.restore(db, PLACE)).differing == []
            assert (await content(db, "cart")).keys() == {b"early", b"late"}
            assert await db.transactions.table("orders").get("k") == 2
