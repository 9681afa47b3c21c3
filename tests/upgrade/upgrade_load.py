"""Load for the rolling upgrade test: `upgrade_load.py SEEDS NAME`. Runs on either release.

Prints a line per round. Once the file `stop` exists, it reads everything back and prints the
operation count.
Nothing is retried here: any failed operation or wrong value ends the process with a traceback.
"""

import asyncio
import sys
from pathlib import Path

from dynamo_client import connect

WORKERS = 4
is_stopping = Path("stop").exists
ROUNDS_MAX = 100_000
OPERATIONS_PER_ROUND = 10
RESTART_MS = 30_000
"""A counter change in flight waits for its coordinator to return, even on a slow machine."""


async def run_round(db, key, number):
    cart, session, ledger = db.table("cart"), db.table("session"), db.strong("ledger")
    documents = db.table("document")
    item = await cart.get(key)
    assert item.values == ([number - 1] if number else [])
    await cart.put(key, number, context=item.context)
    await session.put(key, number, sort_key=f"{number:06}", ttl="1h")
    await documents.counter(key, timeout_ms=RESTART_MS).add(1)
    assert await documents.counter(key).get() == number + 1
    await ledger.put(key, number, if_version=number)
    assert (await ledger.get(key)).value == number
    assert [entry.value async for entry in ledger.query(key)] == [number]
    keys = [f"{key}/{index}" for index in range(5)]
    written = await session.batch_put([(each, number) for each in keys])
    assert not [result for result in written if isinstance(result, Exception)]
    assert [item.value for item in await session.batch_get(keys)] == [number] * len(keys)


async def main(seeds, name):
    keys = [f"{name}-{worker}" for worker in range(WORKERS)]
    async with connect(seeds, timeout_ms=10_000) as db:
        rounds = 0
        while not is_stopping() and rounds < ROUNDS_MAX:
            await asyncio.gather(*(run_round(db, key, rounds) for key in keys))
            rounds += 1
            print("round", rounds, flush=True)
        for key in keys:
            values = [entry.value async for entry in db.table("session").query(key)]
            assert values == list(range(rounds))
    print(rounds * WORKERS * OPERATIONS_PER_ROUND, flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
