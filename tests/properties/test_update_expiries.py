"""An update that names no TTL never shortens an item's life, and extends only the table's TTL."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from timing.polling import poll

from dynamo_client import connect, sync, sync_backups
from dynamo_client._cluster.clock import FUTURE_MS
from dynamo_client._requests import expiry
from dynamo_client._requests.ttl_renewal import TtlRenewal
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow
TABLE_TTL = timedelta(hours=12)
MINUTES = st.integers(5, 660) | st.integers(730, 10**6)


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        yield cluster.seeds


@pytest.fixture(scope="module", autouse=True)
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds, timeout_ms=20_000) as db:
        for rule in ("siblings", "lww", "strong", "crdt"):
            db.create_table(rule, conflict_rule=rule, ttl=TABLE_TTL)
        yield db


@pytest.mark.parametrize("way", ["siblings", "lww", "strong", "compare_and_set"])
@settings(max_examples=10, deadline=None)
@given(ttl=MINUTES.map(lambda minutes: timedelta(minutes=minutes)))
@example(ttl="never")
@example(ttl=None)
@example(ttl=timedelta(days=30))
def test_the_later_expiry_applies(db: sync.Database, way: str, ttl: Any) -> None:
    table: Any = db.table(way) if way in ("siblings", "lww") else db.strong("strong")
    table.put(key := uuid4().hex, 0, ttl=ttl)
    before = table.expires_at(key)
    for _ in range(2):
        if way == "compare_and_set":
            table.compare_and_set(key, 0, 0)
        else:
            table.update(key, lambda old: old.pop() if isinstance(old, list) else old)
    if ttl is None:
        assert abs(table.expires_at(key) - datetime.now(UTC) - TABLE_TTL) < timedelta(minutes=2)
    else:
        assert table.expires_at(key) == before


def open_table(db: sync.Database, name: str, rule: str) -> Any:
    return db.strong(name) if rule == "strong" else db.table(name)


@pytest.mark.parametrize("rule", ["siblings", "lww", "strong"])
def test_an_aged_item_starts_the_ttl_again(
    db: sync.Database, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = open_table(db, rule, rule)
    table.put("aged", 0)
    before = table.expires_at("aged")
    later_ms = db.time_ms() + 11 * 3_600_000
    monkeypatch.setattr(TtlRenewal, "_read_time_ms", lambda _: later_ms)
    wait_for_time(db, db.time_ms() + 5)
    table.update("aged", lambda _: 1)
    assert table.expires_at("aged") > before


@pytest.mark.parametrize("call", ["touch", "get_and_touch", "increment"])
def test_an_aged_strong_item_is_renewed_after_other_calls(
    db: sync.Database, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = db.strong("strong")
    table.put(call, 0)
    getattr(table, call)(call)
    before = table.expires_at(call)
    later_ms = db.time_ms() + 11 * 3_600_000
    monkeypatch.setattr(TtlRenewal, "_read_time_ms", lambda _: later_ms)
    wait_for_time(db, db.time_ms() + 5)
    table.update(call, lambda _: 1)
    assert table.expires_at(call) > before


def wait_for_time(db: sync.Database, time_ms: int) -> None:
    poll(lambda: db.time_ms() >= time_ms)


@pytest.mark.parametrize("rule", ["siblings", "lww", "strong"])
def test_an_earlier_ttl_of_the_table_is_not_an_items_own(
    db: sync.Database, rule: str, tmp_path: Path
) -> None:
    name = f"raised-{rule}"
    db.create_table(name, conflict_rule=rule, ttl="1h")
    table = open_table(db, name, rule)
    table.put("cart", 0)
    table.put("early code", 0, ttl="5m")
    db.alter_table(name, ttl="30d")
    wait_for_time(db, db.time_ms() + 2 * FUTURE_MS)
    table.put("late code", 0, ttl="1h")
    sync_backups.snapshot(db, tmp_path / "snapshot")
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as restored:
        sync_backups.restore(restored, tmp_path / "snapshot")
        for each in (table, open_table(restored, name, rule)):
            lives = {}
            for key in ("cart", "early code", "late code"):
                each.update(key, lambda _: 1)
                lives[key] = round((each.expires_at(key) - datetime.now(UTC)) / timedelta(hours=1))
            assert lives == {"cart": 720, "early code": 0, "late code": 1}


def test_a_restored_strong_item_can_be_updated(db: sync.Database, tmp_path: Path) -> None:
    db.strong("strong").put("saved code", 0, ttl="5m")
    sync_backups.snapshot(db, tmp_path / "snapshot")
    sync_backups.restore_table(db, tmp_path / "snapshot", "strong", as_table="copy")
    table = db.strong("copy")
    before = table.expires_at("saved code")
    assert table.update("saved code", lambda count: count + 1).expires_at == before


def test_distant_owners_have_the_whole_timeout_to_answer(
    db: sync.Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_state = expiry._read_state

    async def read_late(router: Any, peer: Any, key: bytes, deadline_ms: float) -> Any:
        is_in_time = deadline_ms - router.calls.now_ms() > 12_000
        return await read_state(router, peer, key, deadline_ms) if is_in_time else None

    monkeypatch.setattr(expiry, "_read_state", read_late)
    table = db.strong("strong")
    table.put("distant", 0, ttl="5m")
    assert table.update("distant", lambda count: count + 1, timeout_ms=20_000).value == 1


def test_an_update_does_not_guess_whose_ttl_a_counter_has(db: sync.Database) -> None:
    table = db.strong("strong")
    table.increment("attempts", ttl="5m")
    with pytest.raises(sync.InvalidRequest, match='ttl="keep"'):
        table.update("attempts", lambda count: count + 1)
    assert table.get("attempts").value == 1


@contextmanager
def open_after_another_clients_put(ttl: str | None, age: str) -> Iterator[sync.StrongTable[int]]:
    """Yield a table with a TTL of an hour, whose item `ann` another client has written."""
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
            db.create_table("codes", conflict_rule="strong", ttl="1h")
            db.strong("codes").put("ann", 0, ttl=ttl)
        cluster.advance_clock(age)
        with sync.connect(cluster.seeds, timeout_ms=20_000) as db:
            yield db.strong("codes")


@pytest.mark.parametrize("calls", ["increment", "put increment", "put touch"])
def test_an_earlier_put_does_not_hide_a_later_values_own_ttl(calls: str) -> None:
    with open_after_another_clients_put(ttl="5m", age="2h") as table:
        if "put" in calls:
            table.put("ann", 0, ttl="5m")
        change = table.touch if "touch" in calls else table.increment
        change("ann", ttl="5m")
        before = table.expires_at("ann")
        with suppress(sync.InvalidRequest):  # the item may not show whose TTL it has
            table.update("ann", lambda count: count + 1)
        assert table.expires_at("ann") == before


def test_an_item_that_another_client_has_put_is_renewed_after_an_increment() -> None:
    with open_after_another_clients_put(ttl=None, age="30m") as table:
        table.increment("ann")
        before = table.expires_at("ann")
        assert table.update("ann", lambda count: count + 1).expires_at > before


async def test_queued_updates_keep_an_item_permanent(seeds: str) -> None:
    async with connect(seeds, timeout_ms=20_000) as db:
        table = db.strong("strong")
        await table.put("queued", 0, ttl="never")
        await asyncio.gather(*(table.update("queued", lambda count: count + 1) for _ in range(3)))
        item = await table.get("queued")
        assert (item.value, item.expires_at) == (3, None)


@pytest.mark.parametrize("ttl", ["never", "30d"])
def test_a_change_does_not_shorten_a_documents_life(db: sync.Database, ttl: str) -> None:
    table = db.table("crdt")
    table.counter(ttl, ttl=ttl).add()
    before = table.expires_at(ttl)
    table.counter(ttl).add()
    assert table.expires_at(ttl) == before


@pytest.mark.parametrize("rule", ["siblings", "lww", "strong"])
def test_a_restored_table_still_tells_its_ttl_from_an_items_own(rule: str, tmp_path: Path) -> None:
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds, timeout_ms=20_000) as db:
        db.create_table("saved", conflict_rule=rule, ttl="30d")
        open_table(db, "saved", rule).put("cart", 0)
        open_table(db, "saved", rule).put("invitation", 0, ttl="12d")
        cluster.advance_clock("10d")
        sync_backups.snapshot(db, tmp_path / "snapshot")
        sync_backups.restore_table(db, tmp_path / "snapshot", "saved", as_table="copy")
        table = open_table(db, "copy", rule)
        days = {}
        for key in ("cart", "invitation"):
            table.update(key, lambda _: 1)
            days[key] = round((table.expires_at(key).timestamp() - db.time_ms() / 1000) / 86_400)
        assert days == {"cart": 30, "invitation": 2}
