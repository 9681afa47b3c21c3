"""An update that names no TTL never shortens an item's life, and never extends it silently."""

import asyncio
import warnings
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import uuid4

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynamo_client import ExpiryExtended, connect, sync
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
    with warnings.catch_warnings(record=True, action="always", category=ExpiryExtended) as warned:
        for _ in range(2):
            if way == "compare_and_set":
                table.compare_and_set(key, 0, 0)
            else:
                table.update(key, lambda old: old.pop() if isinstance(old, list) else old)
    is_short = isinstance(ttl, timedelta) and ttl < TABLE_TTL
    assert len(warned) == is_short
    if is_short or ttl is None:
        assert abs(table.expires_at(key) - datetime.now(UTC) - TABLE_TTL) < timedelta(minutes=2)
    else:
        assert table.expires_at(key) == before


@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_the_warning_as_an_error_prevents_the_write(db: sync.Database, rule: str) -> None:
    table: Any = db.strong(rule) if rule == "strong" else db.table(rule)
    table.put("code", 0, ttl="5m")
    with warnings.catch_warnings(action="error"), pytest.raises(ExpiryExtended):
        table.update("code", lambda _: 1)
    assert table.get("code").value == 0


@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_an_aged_item_starts_the_ttl_again_without_a_warning(
    db: sync.Database, rule: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table: Any = db.strong(rule) if rule == "strong" else db.table(rule)
    table.put("aged", 0)
    later_ms = db.time_ms() + 11 * 3_600_000
    monkeypatch.setattr(TtlRenewal, "_read_time_ms", lambda _: later_ms)
    with warnings.catch_warnings(action="error"):
        assert table.update("aged", lambda _: 1).value == 1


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
