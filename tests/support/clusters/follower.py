"""A change-stream consumer for the in-memory cluster."""

from typing import Any

from clusters.disk_cluster import CART, DiskCluster
from dynamo.messages.kv import GetResponse
from dynamo.messages.stream import WATCH, Watch, WatchResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.types import TableId


class Follower:
    """Reads a page of changed keys and then each item, as the client does."""

    def __init__(self, cluster: DiskCluster, at: str = "n1", table: TableId = CART) -> None:
        self.cluster, self.cursor, self.table = cluster, b"", table
        self.shown: dict[bytes, list[bytes]] = {}
        """The siblings last read for each changed key."""
        assert self.page(at) == []

    def page(self, at: str, wait_ms: int = 0) -> list[bytes]:
        """Consume one page, advance the cursor and return the changed keys."""
        answer = self.ask(at, wait_ms)
        assert isinstance(answer, WatchResponse), answer
        keys = [parse_item_key(key)[2] for key in answer.keys]
        for key in keys:
            id = self.cluster.begin_get(at, key, blocking_repair=True)
            self.cluster.pass_ms(20)
            found = self.cluster.answers[id]
            assert isinstance(found, GetResponse), found
            self.shown[key] = sorted(found.payloads)
        self.cursor = answer.cursor
        return keys

    def ask(self, at: str, wait_ms: int = 0) -> Any:
        """Send a watch request, wait past its deadline and return the response."""
        id = self.begin(at, wait_ms)
        self.cluster.pass_ms(wait_ms + 250)
        return self.cluster.answers.get(id)

    def begin(self, at: str, wait_ms: int) -> int:
        """Send a watch request and return its id."""
        id = self.cluster.next_id()
        self.cluster.feed_message(at, Watch(WATCH, id, wait_ms + 200, self.table, self.cursor))
        self.cluster.settle()
        return id
