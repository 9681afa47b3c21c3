"""Clients, embedded stores and fixtures in a process whose tests freeze or advance the clock."""

import asyncio
import datetime as dt
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import time_machine
from freezegun import freeze_time

from dynamo_client import Field, LockHeld, connect, sync
from dynamo_node import Embedded, ThreadedCluster

pytestmark = pytest.mark.integration

Freeze = Callable[[], AbstractContextManager[Any]]
FREEZES = {
    "freezegun-past": partial(freeze_time, "2001-01-01"),
    "freezegun-future": partial(freeze_time, "2090-01-01"),
    "time-machine-future": partial(time_machine.travel, "2090-01-01", tick=False),
}


@pytest.fixture(params=FREEZES)
def freeze(request: pytest.FixtureRequest) -> Freeze:
    return FREEZES[request.param]


def create_tables(db: sync.Database) -> None:
    db.create_table("plain", conflict_rule="lww")
    db.create_table("exact", conflict_rule="strong")
    db.transactions.create_table("orders")


def count_to(db: sync.Database, expected: int) -> None:
    """The previous counts must not have expired, and timers must fire."""
    plain, exact, orders = db.table("plain"), db.strong("exact"), db.transactions.table("orders")
    plain.update("count", lambda values: sum(values) + 1, ttl="1h")
    exact.update("count", lambda value: (value or 0) + 1, ttl="1h")
    db.transact(lambda tx: tx.put(orders, "count", (tx.get(orders, "count") or 0) + 1))
    assert plain.get("count").value == exact.get("count").value == expected
    assert db.transactions.read([(orders, "count")]) == [expected]
    with exact.lock("lock"), pytest.raises(LockHeld):
        exact.lock("lock", wait_ms=20).__enter__()


def test_a_running_cluster_and_its_client_ignore_the_freeze(freeze: Freeze) -> None:
    with ThreadedCluster() as cluster, sync.connect(cluster.seeds) as db:
        create_tables(db)
        count_to(db, 1)
        with db.strong("exact").lock("outer") as lock, freeze():
            count_to(db, 2)
            assert lock.is_held
            year = db.strong("exact").update("year", lambda _: dt.datetime.now(dt.UTC).year)
            assert year.value in (2001, 2090), "the application's own code stays frozen"
        count_to(db, 3)


def test_stores_start_and_stop_during_a_freeze(freeze: Freeze, tmp_path: Path) -> None:
    with freeze():
        with ThreadedCluster(1, encrypted=True) as one, sync.connect(one.seeds) as db:
            value = [dt.datetime.now(dt.UTC), dt.datetime.now(dt.UTC).date()]
            db.strong("ledger").put("k", value)
            assert db.strong("ledger").get("k").value == value
        with sync.connect(Embedded(tmp_path)) as db:
            create_tables(db)
            count_to(db, 1)
    with sync.connect(Embedded(tmp_path)) as db:
        count_to(db, 2)


def test_certificates_are_issued_for_the_real_date() -> None:
    with (
        time_machine.travel("2090-01-01"),
        ThreadedCluster(1, secure=True) as cluster,
        sync.connect(cluster.seeds, tls=cluster.tls) as db,
    ):
        assert db.strong("ledger").put("k", 1) == 1


def test_an_asyncio_client_works_during_and_after_a_freeze(freeze: Freeze) -> None:
    async def count(db: Any) -> int:
        async with db.strong("ledger").lock("lock"):
            return (await db.table("session").update("k", lambda old: sum(old) + 1, ttl="1h")).value

    async def run(seeds: str) -> list[int]:
        async with connect(seeds) as db:
            counts = [await count(db)]
            with freeze():
                async with connect(seeds) as late:
                    counts += [await count(db), await count(late)]
            return [*counts, await count(db)]

    with ThreadedCluster() as cluster:
        assert asyncio.run(run(cluster.seeds)) == [1, 2, 3, 4]


@pytest.mark.parametrize("nodes", [1, 3])
def test_advancing_the_clock_expires_what_is_due(nodes: int) -> None:
    with ThreadedCluster(nodes) as cluster, sync.connect(cluster.seeds) as db:
        db.transactions.create_table("orders", expiry=Field("ends", "number"))
        tables, orders = (db.table("session"), db.strong("ledger")), db.transactions.table("orders")
        for hours in (1, 3):
            orders.put(f"{hours}h", {"ends": db.time_ms() // 1000 + hours * 3600})
            for table in tables:
                table.put(f"{hours}h", 1, ttl=f"{hours}h")
        cluster.advance_clock("2h")
        for table in tables:
            table.put("new", 1, ttl="1m")
            assert [table.get(key).found for key in ("1h", "3h", "new")] == [False, True, True]
            assert {entry.key for entry in table.scan()} == {b"3h", b"new"}
        found = db.transactions.read([(orders, "1h"), (orders, "3h")])
        assert [each is not None for each in found] == [False, True]
        if nodes > 1:
            cluster.stop("n2")
            cluster.advance_clock("1s")
            cluster.start("n2")
        cluster.advance_clock(dt.timedelta(days=400))
        for table in tables:
            assert not table.get("3h").found
            table.put("3h", 2, ttl="1m")
            assert table.get("3h").value == 2


@pytest.mark.parametrize("duration", ["soon", 5, dt.timedelta(hours=-1)])
def test_the_clock_only_advances(duration: Any) -> None:
    with pytest.raises(ValueError, match=r"length of time|advance"):
        ThreadedCluster(1).advance_clock(duration)
