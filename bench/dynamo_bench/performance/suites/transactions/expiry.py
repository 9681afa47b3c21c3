"""How late the nodes delete expired items while a client writes such items at a fixed rate."""

import asyncio
import os
import time
from pathlib import Path

from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.harness.progress import create_step_logger
from dynamo_client import DynamoError, Field, TransactionalTable, connect

LIFETIME_S = 2
IN_FLIGHT = 128
SAMPLE_EVERY = 100
"""One item in this many is polled from its time until it is gone."""
POLL_S, PATIENCE_S = 0.5, 120.0


async def measure_expiry(
    writes_per_s: int, seconds: float, value_bytes: int, directory: Path | None
) -> dict[str, float]:
    """Return the rate reached, the worst delay in a sample, and that of the last item to go."""
    padding, room = os.urandom(value_bytes), asyncio.Semaphore(IN_FLIGHT)
    delays_s: list[float] = []
    async with Cluster(directory) as cluster, connect(cluster.seeds) as db:
        create_step_logger()("expiring writes")
        tx = db.transactions
        info = await tx.create_table("expiring", expiry=Field("until", "number"))
        table = tx.table(info)._show_expired()

        async def write(number: int, until_s: int) -> None:
            try:
                await table.put(str(number), {"until": until_s, "padding": padding})
            finally:
                room.release()
            if number % SAMPLE_EVERY == 0:
                delays_s.append(await _wait_until_gone(table, str(number), until_s))

        count, began_s = max(1, int(writes_per_s * seconds)), time.monotonic()
        try:
            async with asyncio.TaskGroup() as tasks:
                for number in range(count):
                    await asyncio.sleep(began_s + number / writes_per_s - time.monotonic())
                    await room.acquire()
                    until_s = int(time.time()) + LIFETIME_S
                    tasks.create_task(write(number, until_s))
                took_s = max(seconds, time.monotonic() - began_s)
                last_delay_s = await _wait_until_gone(table, None, until_s)
        except* (DynamoError, CannotMeasure) as errors:
            raise CannotMeasure(f"expiring writes failed: {errors.exceptions[0]}") from None
    return {
        "writes_per_s": round(count / took_s),
        "worst_sampled_delay_s": round(max(delays_s), 1),
        "last_delay_s": round(last_delay_s, 1),
    }


async def _wait_until_gone(table: TransactionalTable, key: str | None, until_s: int) -> float:
    """Return how long after `until_s` an item, or with None every item, was found missing."""
    await asyncio.sleep(until_s - time.time())
    while await (anext(table.scan(limit=1), None) if key is None else table.get(key)):
        if time.time() > until_s + PATIENCE_S:
            raise CannotMeasure(f"an item is still there {PATIENCE_S:.0f} s after its time")
        await asyncio.sleep(POLL_S)
    return time.time() - until_s
