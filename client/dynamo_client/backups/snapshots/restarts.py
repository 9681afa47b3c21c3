"""Start a snapshot again if it cannot do without a node that has restarted.

A view ends with its process or connection. Pinning only that node again would mix two instants.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from dynamo.errors import Failure, Unavailable
from dynamo.model.types import NodeId
from dynamo.toolkit.inputs.errors import warn
from dynamo_client._cluster.statuses import fetch_statuses
from dynamo_client.database import Database

ATTEMPTS = 3
RETURN_WAIT_S = 120.0
"""How long a node may take to restart. Raising it: a dead node is reported that much later."""
POLL_S = 1.0


class ViewsLost(Unavailable):
    """A snapshot has failed after its connections to these nodes closed."""

    def __init__(self, failure: Failure, nodes: Sequence[NodeId]) -> None:
        super().__init__(failure)
        self.nodes = nodes


async def repeat_after_restarts[T](db: Database, attempt: Callable[[], Awaitable[T]]) -> T:
    """Call `attempt` again after ViewsLost. A failed attempt must leave nothing behind."""
    for _ in range(ATTEMPTS - 1):
        try:
            return await attempt()
        except ViewsLost as error:
            warn(", ".join(error.nodes), "the connection closed; starting again when it is back")
            with suppress(TimeoutError):
                await asyncio.wait_for(_wait_until_ready(db, error.nodes), RETURN_WAIT_S)
    return await attempt()


async def _wait_until_ready(db: Database, nodes: Sequence[NodeId]) -> None:
    while True:
        statuses = [status for node, status in (await fetch_statuses(db)).items() if node in nodes]
        await asyncio.sleep(POLL_S)  # A node that has just started first hears from its peers.
        if all(each.is_reachable and not each.partitions_missing for each in statuses):
            return
