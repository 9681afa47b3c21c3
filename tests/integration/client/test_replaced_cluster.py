"""A running client says why it refuses the nodes that were founded again at its addresses."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from timing.polling import pause

from dynamo.config import builtin
from dynamo.limits import Limits
from dynamo_client import Database, DynamoError, connect
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow

CONFIG = replace(builtin(1), partitions=16)


async def list_errors(db: Database) -> dict[str, str]:
    table = db.table("session")
    calls = {
        "get": table.get("k"),
        "put": table.put("k", 1),
        "batch": table.batch_get(["a", "b"]),
        "query": anext(table.query("k")),
        "strong": db.strong("ledger").get("k"),
        "create": db.create_table("other", timeout_ms=300),
        "transaction": db.transactions.table("orders").get("k", timeout_ms=300),
        "users": db.security.describe(),
        "ping": db.ping(),
    }
    results = await asyncio.gather(*calls.values(), return_exceptions=True)
    return dict(zip(calls, map(str, results), strict=True))


@pytest.mark.parametrize(
    ("settings", "difference"),
    [
        ({"partitions": 32}, "32 partitions instead of 16"),
        ({"id": "ab" * 8}, "another cluster id"),
        ({"limits": Limits(retry_window_ms=45_000)}, "other limits"),
    ],
)
async def test_errors_name_the_difference(settings: dict[str, Any], difference: str) -> None:
    async with LocalCluster(config=CONFIG) as old, connect(old.seeds, timeout_ms=300) as db:
        new = LocalCluster(config=CONFIG)
        new.config = replace(old.config, **settings)
        await old.stop("n1")
        async with new, asyncio.timeout(60):
            while True:
                with pytest.raises(DynamoError) as failed:
                    await db.table("session").get("k")
                if difference in str(failed.value):
                    break
                await pause()
            errors = await list_errors(db)
    assert {call: text for call, text in errors.items() if difference not in text} == {}
