"""Reports the gateway's denials to a node, which keeps them in its audit log.

A response does not wait for its report, and a flood of denials costs the cluster one request per
REPORT_INTERVAL_S.
"""

import asyncio
from contextlib import suppress

from dynamo_client import Database, DynamoError
from dynamo_ddb.errors import DeniedError

QUEUED_MAX = 20
"""Distinct denials in one report. A node records no more than that in 10 s."""
REPORT_INTERVAL_S = 0.25
"""Raising it loses more denials in a crash; lowering it sends the nodes more requests."""


class DenialReporter:
    """Queues distinct denials, and counts repeats and those beyond the bound."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._addresses: dict[tuple[str, str, str], str] = {}
        """By user, operation and cause."""
        self._omitted = 0
        self._has_denials = asyncio.Event()

    def add(self, user: str, address: str, operation: str, error: DeniedError) -> None:
        """Queue a denial. `user` is empty if the request was not authenticated."""
        key = user, operation, error.cause
        if key in self._addresses or len(self._addresses) >= QUEUED_MAX:
            self._omitted += 1
        else:
            self._addresses[key] = address
        self._has_denials.set()

    async def run(self) -> None:
        """Report denials until cancelled."""
        while True:
            await self._has_denials.wait()
            await self.flush()
            await asyncio.sleep(REPORT_INTERVAL_S)

    async def flush(self) -> None:
        """Report the queued denials. They stay queued unless a node confirms them."""
        addresses, omitted = dict(self._addresses), self._omitted
        if not (addresses or omitted):
            return
        rows = [(user, at, action, cause) for (user, action, cause), at in addresses.items()]
        with suppress(DynamoError):
            await self._database.security.report_denials(rows, omitted=omitted)
            self._omitted -= omitted
            for key in addresses:
                del self._addresses[key]
            if not (self._addresses or self._omitted):
                self._has_denials.clear()
