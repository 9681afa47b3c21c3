"""Helpers to write and query the items of one partition key in a kernel cluster."""

from typing import Any

from clusters.disk_cluster import CART, DiskCluster
from dynamo.errors import Code
from dynamo.messages.kv import PUT, Failed, Put, PutResponse
from dynamo.messages.query import QUERY, Query, QueryResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import RangeScan, build_query_range, build_scan_range
from dynamo.model.types import ItemKey, TableId

SHELF = b"shelf"


class Shelf:
    """One partition key, `shelf`, of a table."""

    def __init__(self, cluster: DiskCluster, table: TableId = CART) -> None:
        self.cluster, self.table = cluster, table
        self.partition = cluster.place(SHELF, table)[0]
        self.owners = cluster.ring.preference_list(self.partition, 3)
        self._last_id = 1000

    def put(self, at: str, sort_key: bytes, value: bytes | None, context: bytes = b"") -> bytes:
        """Write an item, assert success and return its context."""
        self._last_id = id = self._last_id + 1
        operation = self.cluster.operation()
        item = (self.table, SHELF, sort_key, context, value, operation, 0)
        self.cluster.feed_message(at, Put(PUT, id, 0, 0, *item))
        self.cluster.settle()
        answer = self.cluster.answers[id]
        assert isinstance(answer, PutResponse), answer
        return answer.context

    def fill(self, at: str, count: int) -> list[bytes]:
        """Write `count` items and return their sort keys."""
        names = [b"%03d" % number for number in range(count)]
        for name in names:
            self.put(at, name, b"value " + name)
        return names

    def walk(self, **options: Any) -> RangeScan:
        """Build a query of the partition key."""
        key_bytes_max = self.cluster.config.limits.sort_key_bytes_max
        return build_query_range(
            self.partition, self.table, SHELF, **options, sort_key_bytes_max=key_bytes_max
        )

    def everything(self) -> RangeScan:
        """Build a scan of the table."""
        return build_scan_range(self.table, self.cluster.ring.partitions)

    def ask(self, at: str, walk: RangeScan, limit: int = 100, **fields: int) -> int:
        """Submit a page request without delivering messages; return its id."""
        self._last_id = id = self._last_id + 1
        query = Query(QUERY, id, 0, 0, *walk.span, limit, 0)
        self.cluster.feed_message(at, query._replace(**fields))
        return id

    def answer(self, at: str, walk: RangeScan, limit: int = 100, **fields: int) -> Any:
        """Run a page request to completion and return the response."""
        id = self.ask(at, walk, limit, **fields)
        self.cluster.settle()
        return self.cluster.answers[id]

    def page(self, at: str, walk: RangeScan, limit: int = 100) -> QueryResponse:
        """Read a page and assert success."""
        answer = self.answer(at, walk, limit)
        assert isinstance(answer, QueryResponse), answer
        return answer

    def read(
        self, at: str, walk: RangeScan, limit: int = 100
    ) -> list[tuple[bytes, tuple[bytes, ...]]]:
        """Read all remaining pages as (sort key, siblings)."""
        found: list[tuple[bytes, tuple[bytes, ...]]] = []
        remaining: RangeScan | None = walk
        while remaining is not None:
            _, _, items, upto, *_ = self.page(at, remaining, limit)
            found += [(sort_key_of(key), values) for key, values, _ in items]
            remaining = remaining.behind(upto)
        return found

    def names(self, at: str, walk: RangeScan | None = None, limit: int = 100) -> list[bytes]:
        """Read all pages and return only the sort keys."""
        return [name for name, _ in self.read(at, walk or self.walk(), limit)]


def sort_key_of(key: ItemKey) -> bytes:
    return parse_item_key(key)[3]


def code_of(answer: Any) -> Code:
    assert isinstance(answer, Failed), answer
    return Code(answer.code)
