"""A blocking client changes the tables while the asyncio connection's loop cannot run."""

from collections.abc import AsyncIterator, Iterator

import pytest

from dynamo_client import Database, UnknownTable, connect, sync
from dynamo_client._cluster import table_lookup
from dynamo_client._cluster.router import Router
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def admin(cluster: ThreadedCluster) -> Iterator[sync.Database]:
    with sync.connect(cluster.seeds) as db:
        yield db


@pytest.fixture
async def db(cluster: ThreadedCluster, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Database]:
    monkeypatch.setattr(table_lookup, "LOOKUP_TIMEOUT_MS", 30_000)
    monkeypatch.setattr(table_lookup, "STALL_BURST_MS", 30_000)
    async with connect(cluster.seeds) as db:
        yield db


def miss_with_unread_data(db: Database, admin: sync.Database, name: str) -> None:
    """Make a lookup find nothing new: the announcement of `name` stays unread."""
    admin.create_table(name)
    db.table(name)
    with pytest.raises(UnknownTable, match="the tables are"):
        db.table("missing")


async def test_a_wrong_name_hides_no_new_table(db: Database, admin: sync.Database) -> None:
    miss_with_unread_data(db, admin, "first")
    admin.create_table("second")
    await db.table("second").put("k", 1)


async def test_wrong_names_cannot_stall_the_loop_for_long(
    db: Database, admin: sync.Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(table_lookup, "STALL_BURST_MS", 0)
    monkeypatch.setattr(table_lookup, "STALL_SHARE", 1e-9)
    miss_with_unread_data(db, admin, "third")
    admin.create_table("fourth")
    with pytest.raises(UnknownTable, match="require_table"):
        db.table("fourth")
    await db.require_table("fourth")
    await db.table("fourth").put("k", 1)


async def test_a_table_that_replaced_another_kind(db: Database, admin: sync.Database) -> None:
    def replace(conflict_rule: str) -> None:
        admin.drop_table("session")
        admin.create_table("session", conflict_rule=conflict_rule)

    replace("strong")
    assert await db.strong("session").put("k", 1) == 1
    replace("lww")
    assert not await db.table("session").get("k")
    replace("strong")
    assert db.is_strong("session")


async def test_a_dropped_table_never_leads_to_its_successor(
    db: Database, admin: sync.Database
) -> None:
    admin.drop_table("cart")
    admin.create_table("cart", conflict_rule="strong")
    with pytest.raises(UnknownTable):
        await db.table("cart").put("k", 1)
    assert not admin.strong("cart").get("k")


def test_the_blocking_client_asks_before_it_refuses_a_kind(
    cluster: ThreadedCluster, admin: sync.Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(Router, "_on_epoch_announced", lambda *_: None)  # it is still in transit
        with sync.connect(cluster.seeds) as db:
            patch.undo()
            admin.drop_table("catalog")
            admin.create_table("catalog", conflict_rule="strong")
            assert db.strong("catalog").put("k", 1) == 1
