"""End a continuous backup for good."""

from dynamo.toolkit.inputs.errors import warn
from dynamo_client._cluster.statuses import fetch_statuses
from dynamo_client.backups.continuous.node_logs import name_archive, stop_archive
from dynamo_client.database import Database


async def stop_continuous(db: Database, location: str) -> None:
    """Tell the nodes to keep no more log for a location. Raises DynamoError."""
    name, nodes = name_archive(location), (await fetch_statuses(db)).values()
    known = {archive for node in nodes for archive in (*node.archives, *node.trials)}
    if known and name not in known:
        warn(name, f"the nodes know no such location, but keep log for {', '.join(sorted(known))}")
    if unreachable := await stop_archive(db, name):
        warn(location, f"repeat this when {', '.join(unreachable)} can be reached")
