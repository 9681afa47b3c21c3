"""Recorded codecs, and the locks and consumer groups of an application that crashed.

`python application_sample.py SEEDS` is that application.
"""

import asyncio
import os
import sys
from contextlib import AsyncExitStack
from typing import Any, NoReturn

import pytest
from deployment import TIMEOUT_S

from dynamo_client import RAW, Database, LockHeld, connect

ENCODINGS = {"json": ("é", '"é"'.encode()), "msgpack": ([1], b"\x91\x01"), "raw": (b"\xc1",) * 2}
"""A value and its stored bytes, by codec."""
LEASES = {"long lease": "1d", "short lease": "1m"}
HOLDER, GROUP = "the release", "mailer"


async def write_and_crash(target: Any) -> NoReturn:
    """Exit while holding the locks and the groups' leases, with one change left for each group."""
    async with connect(target, timeout_ms=20_000) as db, AsyncExitStack() as held:
        for codec, (value, _) in ENCODINGS.items():
            await db.create_table(f"as-{codec}", conflict_rule="lww", codec=codec)
            await db.table(f"as-{codec}").put("key", value)
        await db.create_table("plain-feed")
        await db.create_table("strong-feed", conflict_rule="strong")
        await db.transactions.create_table("logged-feed", change_log=True)

        ledger = db.strong("ledger")
        for feed in _open_feeds(db):
            async with feed.group(GROUP, ledger) as changes:
                await feed.put("consumed", 1)
                assert (await anext(changes)).key == b"consumed"
            await held.enter_async_context(feed.group(GROUP, ledger))
            await feed.put("waiting", 2)
        for key, ttl in LEASES.items():
            lock = await held.enter_async_context(ledger.lock(key, ttl=ttl, holder=HOLDER))
            await ledger.put(f"token of {key}", lock.token)
        os._exit(0)


async def check_application(target: Any) -> None:
    """Continue the application, between a minute and a day after its crash."""
    async with asyncio.timeout(TIMEOUT_S), connect(target, timeout_ms=20_000) as db:
        await _check_codecs(db)
        await _check_locks(db)
        await asyncio.gather(*(_check_group(db, feed) for feed in _open_feeds(db)))


async def _check_codecs(db: Database) -> None:
    for codec, (value, stored) in ENCODINGS.items():
        name = f"as-{codec}"
        assert (await db.tables())[name]["codec"] == codec
        assert (await db.table(name).get("key")).value == value
        assert (await db.table(name, codec=RAW).get("key")).value == stored


async def _check_locks(db: Database) -> None:
    ledger = db.strong("ledger")
    with pytest.raises(LockHeld) as refusal:
        async with ledger.lock("long lease", wait_ms=0):
            pass
    assert refusal.value.value == HOLDER
    token = (await ledger.get("token of long lease")).value
    assert await ledger.touch("long lease", ttl="1d", if_version=token)
    async with ledger.lock("short lease") as lock:
        assert lock.token > (await ledger.get("token of short lease")).value


async def _check_group(db: Database, feed: Any) -> None:
    async with feed.group(GROUP, db.strong("ledger")) as changes:
        change = await anext(changes)
        while feed.name == "plain-feed" and change.key == b"consumed":  # from another replica
            change = await anext(changes)
        assert (change.key, change.value) == (b"waiting", 2)


def _open_feeds(db: Database) -> list[Any]:
    return [db.table("plain-feed"), db.strong("strong-feed"), db.transactions.table("logged-feed")]


if __name__ == "__main__":
    asyncio.run(write_and_crash(sys.argv[1]))
