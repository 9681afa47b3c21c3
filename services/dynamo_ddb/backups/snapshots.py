"""Reads a table as it is now. The nodes serve one snapshot at a time."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from dynamo_client import Database, Overloaded, UnknownTable
from dynamo_client.backups.single_table import Batches, Residency, read_table
from dynamo_ddb.jobs.store import Job

BUSY_PAUSE_S = 1.0
"""The longest pause before asking again while another client has a snapshot."""
BUSY_WAIT_S = 86_400.0
"""After this long, the wait counts as a failed attempt. A large backup takes hours."""


class Snapshots:
    def __init__(self, database: Database, residency: Residency) -> None:
        self._database, self._residency, self._turn = database, residency, asyncio.Lock()

    @asynccontextmanager
    async def read(self, job: Job) -> AsyncIterator[tuple[int, Batches]]:
        """Yield a time in ms and the items of the job's table. Raises UnknownTable, DynamoError."""
        loop = asyncio.get_running_loop()
        async with self._turn, AsyncExitStack() as stack:
            deadline_s = loop.time() + BUSY_WAIT_S
            while True:
                table = await self._database.transactions.describe_table(job.table)
                if (table.id, table.state) != (job.table_id, "active"):
                    raise UnknownTable(job.table)
                try:
                    reading = read_table(self._database, table, self._residency.from_regions)
                    snapshot = await stack.enter_async_context(reading)
                    break
                except Overloaded:
                    if loop.time() >= deadline_s:
                        raise
                await asyncio.sleep(random.uniform(0, BUSY_PAUSE_S))
            yield snapshot
