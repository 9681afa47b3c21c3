"""`create_table(exist_ok=True)`, as every worker of an application calls it at its start."""

import asyncio
import pickle
from collections.abc import Iterator
from datetime import timedelta

import pytest

from dynamo_client import Client, Field, Index, InvalidRequest, SettingsDiffer, TableExists, sync
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        yield cluster.seeds


async def test_workers_create_the_same_tables_at_once(seeds: str) -> None:
    async def start() -> str:
        async with Client(seeds) as db:
            await db.create_table("hits", conflict_rule="strong", exist_ok=True)
            await db.strong("hits").update("starts", lambda count: (count or 0) + 1)
            index = Index("by-state", "state")
            info = await db.transactions.create_table("orders", indexes=[index], exist_ok=True)
            await db.transactions.table("orders").put("1", {"state": "new"})
            return info.id

    assert len(set(await asyncio.gather(*(start() for _ in range(4))))) == 1
    async with Client(seeds) as db:
        assert (await db.strong("hits").get("starts")).value == 4


def test_differing_settings_are_reported_and_nothing_changes(seeds: str) -> None:
    with sync.connect(seeds) as db:
        db.create_table("logins", conflict_rule="lww", ttl="1h", codec="json", exist_ok=True)
        before = db.tables()
        db.create_table("logins", conflict_rule="lww", ttl=timedelta(hours=1), exist_ok=True)
        with pytest.raises(SettingsDiffer) as raised:
            db.create_table("logins", ttl="2h", n=1, exist_ok=True)
        differences = pickle.loads(pickle.dumps(raised.value)).differences
        assert differences == {"conflict_rule": ("lww", "siblings"), "ttl": ("1h", "2h")}
        with pytest.raises(TableExists):
            db.create_table("logins", conflict_rule="lww")
        for wrong in {"tll": "1h"}, {"ttl": 0.5}, {"regions": 3}, {"exist_ok": "yes"}:
            with pytest.raises(InvalidRequest) as refused:
                db.create_table("logins", conflict_rule="lww", **{"exist_ok": True, **wrong})
            assert not isinstance(refused.value, TableExists)
        assert db.tables() == before


def test_a_transactional_table_may_have_further_indexes(seeds: str) -> None:
    with sync.connect(seeds) as db:
        create, indexes = db.transactions.create_table, [Index("a", "x"), Index("b", "y")]
        info = create("stock", indexes=indexes, metadata=(1, 2))
        assert create("stock", indexes=indexes[1:], metadata=(1, 2), exist_ok=True).id == info.id
        others, expiry = [Index("a", "y"), Index("c", "x")], Field("until", "number")
        with pytest.raises(SettingsDiffer) as raised:
            create("stock", indexes=others, expiry=expiry, change_log=True, exist_ok=True)
        assert raised.value.differences.keys() == {"index a", "index c", "expiry", "change_log"}
