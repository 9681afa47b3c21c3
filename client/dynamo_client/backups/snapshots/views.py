"""Request pages of the nodes' pinned views, from the process that pinned them or from another."""

import asyncio
from collections.abc import Iterable
from typing import Any

from dynamo.errors import AccessDenied, DeadlineExceeded, DynamoError
from dynamo.messages.snapshot import JOIN_SNAPSHOT, READ_SNAPSHOT, SNAPSHOT_PAGE, SnapshotPage
from dynamo.model.types import ItemKey, NodeId
from dynamo_client.database import Database

PAGE_TIMEOUT_MS = 10_000.0
"""How long a node may take for one page."""
PAGE_ATTEMPTS = 3
"""A node that only stalls keeps its view, so hours of work are worth some patience."""


class ViewReader:
    """Whoever uses the pages must check that the `unreadable` nodes can be done without."""

    def __init__(self, db: Database) -> None:
        self._db = db
        self.unreadable: dict[NodeId, str] = {}
        """The nodes that have failed or skipped damaged records, with the reasons."""
        self.failed: set[NodeId] = set()
        """Those that are not asked again."""

    def add_unreadable(self, node: NodeId, reason: str) -> None:
        self.unreadable.setdefault(node, reason)

    async def join(self, nodes: Iterable[NodeId], token: bytes) -> None:
        """Set the token of views that this connection has pinned, or present it to read them."""
        await asyncio.gather(
            *(self.ask(each, JOIN_SNAPSHOT, SNAPSHOT_PAGE, token) for each in nodes)
        )

    async def page(self, node: NodeId, after: ItemKey, until: ItemKey) -> SnapshotPage | None:
        """Read a page of a node's pinned data. Return None if that fails."""
        page: SnapshotPage | None = await self.ask(node, READ_SNAPSHOT, SNAPSHOT_PAGE, after, until)
        return page

    async def ask(self, node: NodeId, kind: int, wanted: int, *body: object) -> Any:
        """Return a response about a node's view, or None once the node has failed."""
        attempts = 0
        while node not in self.failed:
            try:
                response = await self._db.ask(node, kind, wanted, *body, timeout_ms=PAGE_TIMEOUT_MS)
            except AccessDenied:
                raise
            except DynamoError as error:
                attempts += 1
                if attempts == PAGE_ATTEMPTS or not isinstance(error, DeadlineExceeded):
                    self.failed.add(node)
                    self.add_unreadable(node, str(error))
            else:
                if response.damaged:
                    self.add_unreadable(node, f"{response.damaged} records are damaged there")
                return response
        return None
