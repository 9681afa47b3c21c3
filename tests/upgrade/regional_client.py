"""Uses every kind of table of a cluster with regions, through the client on PYTHONPATH."""

import asyncio
import sys
from functools import partial

import pytest

from dynamo_client import InvalidRequest, Write, connect


async def main(seeds: str, region: str, release: str) -> None:
    async with connect(seeds, timeout_ms=10_000) as db:
        assert {member.node[:2] for member in db.ring().members} == {region}
        assert not any(table["settling"] for table in (await db.tables()).values())
        keys = [f"{release}{region}{number}" for number in range(8)]
        for name in ("cart", "session", "alarm", "cards"):
            table = db.session().table(name)
            if name in ("alarm", "cards"):
                assert (await table.get("first")).value == "new"
            await table.put(keys[0], 0)
            await table.batch_put([Write(key, 0) for key in keys[1:]])
            assert [item.value for item in await table.batch_get(keys)] == [0] * len(keys)
            items = await asyncio.gather(*map(db.table(name).get, keys))
            assert [item.value for item in items] == [0] * len(keys)
            assert [entry.value async for entry in table.query(keys[0])] == [0]
        counter = db.table("document").counter(release + region)
        await counter.add(2)
        assert await counter.get() == 2
        ledger = db.strong("ledger")
        item = await ledger.get("first")
        assert item.value == "new"
        await ledger.put("first", "new", if_version=item.version)
        changes = db.table("session").watch()
        await changes.begin()
        await db.table("session").put(keys[0], 1)
        async for change in changes:
            if list(change.values) == [1]:
                break
        if hasattr(db, "transactions"):
            orders = db.transactions.table("orders")

            async def count(transaction) -> None:
                total = (await transaction.get(orders, "first"))["total"]
                transaction.put(orders, "first", {"total": total + 1})
                transaction.put(orders, region, {"total": total})

            await db.transact(count)

            async def pay(transaction, table: str) -> None:
                transaction.put(orders, "paid", {"by": table})
                transaction.put(db.transactions.table(table), region, {"total": 1})

            await db.transact(partial(pay, table="invoices"))
            with pytest.raises(InvalidRequest, match="keys of wallets"):
                await db.transact(partial(pay, table="wallets"))
            assert await orders.get("paid") == {"by": "invoices"}
            assert await db.transactions.table("wallets").get(region) is None


asyncio.run(main(*sys.argv[1:]))
