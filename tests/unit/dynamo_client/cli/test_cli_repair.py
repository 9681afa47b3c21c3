"""`dynamo repair` waits for agreement and reports unreachable nodes."""

import asyncio
import json
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from dynamo_client import Database, connect
from dynamo_client.cli.commands import repair
from dynamo_client.cli.output import DONE, NOT_APPLIED
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


@pytest_asyncio.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with LocalCluster(nodes=3) as cluster:
        yield cluster


@pytest_asyncio.fixture
async def db(cluster: LocalCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


async def test_repair_waits_until_all_owners_agree(db: Database) -> None:
    for number in range(50):
        await db.table("cart").put(f"k{number}", number)
    progress: list[str] = []
    answer = await repair.repair(db, 20_000, progress.append)
    assert answer.status == DONE
    assert answer.json["in_sync"] is True
    assert answer.json["nodes"]["n1"]["in_sync"]["n3"] == {"trees": 256, "in_sync": 256}
    head, *rows = answer.lines
    assert head.split() == ["node", "state", "co-owner", "equal"]
    assert len(rows) == 6
    assert all(row.endswith("256 of 256") for row in rows)
    assert "1,536 of 1,536" in progress[-1]
    assert all("1,536" in line for line in progress)
    json.dumps(answer.json)


async def test_unreachable_node_is_reported_and_skipped(
    cluster: LocalCluster, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(repair, "UNREACHABLE_GRACE_S", 0.0)
    await cluster.stop("n2")
    progress: list[str] = []
    async with asyncio.timeout(30):
        answer = await repair.repair(db, 600_000, progress.append)
    assert progress[0].startswith("n2 is unreachable (")
    assert all("512" in line for line in progress[1:]), "n1 and n3 have 256 trees each in common"
    assert answer.status == NOT_APPLIED
    assert answer.json["in_sync"] is False
    assert answer.json["nodes"]["n2"]["state"] == "unreachable"
    assert answer.notes[0] == "not compared, unreachable: n2"
    assert "the reachable nodes' records" in answer.notes[-1]


async def test_what_equal_trees_do_not_cover_is_listed(
    cluster: LocalCluster, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = await repair.repair(db, 20_000, lambda _: None)
    (damage,) = answer.notes
    assert damage.startswith("not checked: damage on disk")
    assert "every record" in damage

    await db.create_table("single", n=1, r=1, w=1)
    status = db.status

    async def report_hints() -> dict:
        report = await status()
        report["nodes"]["n3"]["hints"] = {"n4": 2}
        return report

    monkeypatch.setattr(db, "status", report_hints)
    answer = await repair.repair(db, 20_000, lambda _: None)
    assert answer.json["left_out"] == list(answer.notes)
    assert answer.notes[:2] == (
        "not compared, only one replica: single",
        "not compared: 2 undelivered hints",
    )
