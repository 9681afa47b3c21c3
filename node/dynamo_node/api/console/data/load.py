"""Collect the members' load reports, as the viewer."""

import asyncio

from dynamo.errors import Unavailable
from dynamo.model.load import MemberLoad
from dynamo.model.types import NodeId
from dynamo.operations.load.members import fetch_load
from dynamo.operations.load.summary import LoadReport, summarize_load
from dynamo_node.api.console.data.members import REPORTS_TIMEOUT_MS, Connect
from dynamo_node.api.node_api import ServedNode

WINDOW_S = 10
COUNT_WAIT_S = 0.1
"""How long a page waits for the count of the items. The next refresh shows a later result."""


async def fetch_cluster_load(
    node: ServedNode, connect: Connect, seconds: int = WINDOW_S, wait_s: float | None = COUNT_WAIT_S
) -> LoadReport:
    """A member that does not respond is listed as missing."""

    async def fetch(member: NodeId) -> MemberLoad | str:
        try:
            async with asyncio.timeout(REPORTS_TIMEOUT_MS / 1000), connect(member) as link:
                return await fetch_load(link.ask, seconds, wait_s=wait_s)
        except Unavailable as error:
            return error.failure.message
        except TimeoutError:
            return f"no report in {REPORTS_TIMEOUT_MS} ms"

    rings = node.status.rings
    reports = await asyncio.gather(*map(fetch, rings.members))
    stored = [table.name for table in node.tables()]
    return summarize_load(
        dict(zip(rings.members, reports, strict=True)), stored, rings.ring.partitions
    )
