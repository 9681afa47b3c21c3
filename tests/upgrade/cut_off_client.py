"""Loses sight of a region, through the client on PYTHONPATH. The arguments are seeds and pids."""

import asyncio
import os
import signal
import sys
import time

import pytest

from dynamo_client import Database, Unavailable, connect


async def list_until_refused(db: Database) -> None:
    """A process may still answer just after SIGSTOP."""
    for _ in range(50):
        await db.transactions.list_tables()
        await asyncio.wait([asyncio.Future()], timeout=0.1)


async def main(eu: str, us: str, eu_pid: str, us_pid: str) -> None:
    async with connect(us, timeout_ms=10_000) as db:
        await db.table("cart").put("k", "tea")
        os.kill(int(eu_pid), signal.SIGSTOP)
        try:
            with pytest.raises(Unavailable, match="too few nodes replied"):
                await list_until_refused(db)
            async with connect(us, timeout_ms=10_000) as new:
                assert (await new.table("cart").get("k")).value == "tea"
        finally:
            os.kill(int(eu_pid), signal.SIGCONT)
    async with connect(f"{eu},{us}", timeout_ms=10_000) as db:
        (member,) = db.ring().members
        os.kill(int(eu_pid if member.node == "eu1" else us_pid), signal.SIGKILL)
        until_s = time.monotonic() + 3  # it dials the other seed about once a second
        while time.monotonic() < until_s:
            await asyncio.wait([asyncio.Future()], timeout=0.2)
            assert list(db.ring().members) == [member]
        with pytest.raises(Unavailable):
            await db.table("cart").get("k", timeout_ms=500)


asyncio.run(main(*sys.argv[1:]))
