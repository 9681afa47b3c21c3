"""Who follows the changes of a table, as clients do: a page, then a read of each item."""

from typing import Any

from kernel_cluster import CART, KernelCluster

from dynamo.messages.kv import GetResponse
from dynamo.messages.stream import WATCH, Watch, WatchResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.types import TableId


class Follower:
    """One cursor, at whichever node."""

    def __init__(self, cluster: KernelCluster, at: str = "n1", table: TableId = CART) -> None:
        self.cluster, self.cursor, self.table = cluster, b"", table
        self.shown: dict[bytes, list[bytes]] = {}
        """What was read last of each item that was told."""
        assert self.page(at) == []

    def page(self, at: str, wait_ms: int = 0) -> list[bytes]:
        """The keys that a page tells; the cursor is behind it once all are read."""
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
        """What a node answers, in the end."""
        id = self.begin(at, wait_ms)
        self.cluster.pass_ms(wait_ms + 250)
        return self.cluster.answers.get(id)

    def begin(self, at: str, wait_ms: int) -> int:
        """The request's id."""
        id = self.cluster.next_id()
        self.cluster.hear(at, Watch(WATCH, id, wait_ms + 200, self.table, self.cursor))
        self.cluster.settle()
        return id
