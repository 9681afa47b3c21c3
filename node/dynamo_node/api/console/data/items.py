"""Read pages of keys, and one item from each of its replicas."""

import asyncio
from functools import partial
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.errors import AccessDenied, InvalidRequest, Unavailable
from dynamo.messages.kv import REPLICA_GET, ReplicaGet, ReplicaRecord, ReplicaRefused
from dynamo.messages.query import (
    PARTIAL_QUERY_RESPONSE,
    QUERY,
    QUERY_KEYS,
    QUERY_RESPONSE,
    PageItem,
    QueryResponse,
)
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    STRONG_GET,
    STRONG_RESPONSE,
    AcceptorStateRequest,
)
from dynamo.model.keys import item_key, parse_item_key
from dynamo.model.pr import TABLE_PR
from dynamo.model.ranges import (
    KeyRange,
    RangeScan,
    build_query_range,
    build_scan_range,
    encode_cursor,
)
from dynamo.model.types import ItemKey, NodeId, PartitionId
from dynamo.operations.strong_pages import resolve_page
from dynamo.ports import BEHIND
from dynamo.records.record import RetryWindow
from dynamo.ring import partition_of, token_of
from dynamo.security.guard import AuthSession
from dynamo_node.api.console.data.members import TIMEOUT_MS, Connect, MemberLink
from dynamo_node.api.node_api import ServedNode

PAGE_ITEMS = 25
PAGE_BYTES_TARGET = 4 << 20
SCAN_TIME_S = 1.0
"""A scan of a sparse table ends its page after this long."""
DEADLINE_MS = TIMEOUT_MS * 2 // 3
"""Shorter than the link's timeout, so that the coordinator's explanation arrives first."""


class KeyPage(NamedTuple):
    """Items in storage order, and the cursor of the next page in hex, if there is one."""

    items: list[PageItem]
    cursor: str
    is_partial: bool


class ReplicaCopy(NamedTuple):
    """A node's encoded record or register, if it has one, or the `problem` with reading it."""

    node: NodeId
    is_owner: bool
    record: bytes | None = None
    problem: str = ""


class ItemCopies(NamedTuple):
    """One item on its owners and fallback nodes."""

    partition: PartitionId
    owners: tuple[NodeId, ...]
    window: RetryWindow
    copies: tuple[ReplicaCopy, ...]
    payload: bytes | None = None
    version: int = 0
    problem: str = ""
    """For a strong item: the result of a linearizable read, or why it failed."""


class ItemReader:
    """The requests behind the key browser. They raise DynamoError."""

    def __init__(self, node: ServedNode, connect: Connect, session: AuthSession) -> None:
        self._node, self._connect, self._session = node, connect, session

    async def read_page(self, table: TableConfig, key: bytes | None, cursor: bytes) -> KeyPage:
        """List the items of one partition key, or of the whole table, from a page's cursor."""
        scan: RangeScan | None = self._plan_scan(table, key, cursor)
        items: list[PageItem] = []
        is_partial = False
        loop, size = asyncio.get_running_loop(), 0
        deadline_s = loop.time() + SCAN_TIME_S
        async with self._connect(self._node.status.me) as link:
            while scan is not None:
                page = await _query(link, table, scan.span, PAGE_ITEMS - len(items))
                items += page.items
                is_partial |= page.kind == PARTIAL_QUERY_RESPONSE
                size += sum(len(payload) for _, payloads, _ in page.items for payload in payloads)
                scan = scan.behind(page.upto)
                if len(items) >= PAGE_ITEMS or size > PAGE_BYTES_TARGET or loop.time() > deadline_s:
                    break
        next_cursor = "" if scan is None else encode_cursor(scan.span.after).hex()
        return KeyPage(items, next_cursor, is_partial)

    async def read_item(self, table: TableConfig, key: bytes, sort_key: bytes) -> ItemCopies:
        """Read every replica directly, as it is before this page's other reads repair it."""
        rings, partition = self._node.status.rings, self._locate(table, key, sort_key)
        stored_key = item_key(partition, table.id, key, sort_key)
        nodes = owners = rings.owners(partition, table.placement)
        request: ReplicaGet | AcceptorStateRequest = ReplicaGet(REPLICA_GET, 0, stored_key, None)
        if table.is_strong:
            epoch = rings.ring.epoch
            request = AcceptorStateRequest(ACCEPTOR_STATE_REQUEST, 0, stored_key, epoch, (0, 0, ""))
        elif table.sloppy:
            for group in table.quorum_groups:
                nodes += rings.fallbacks(partition, group)[: table.n]
        # Each replica checks again, but would report a denial as its own refusal.
        if (failure := self._node.guard.check(self._session, request)) is not None:
            raise failure.error()
        copies = await asyncio.gather(
            *(self._read_copy(ReplicaCopy(at, at in owners), request) for at in nodes)
        )
        shown = tuple(copy for copy in copies if copy.is_owner or copy.record)
        item = ItemCopies(partition, owners, self._node.status.retry_window, shown)
        if not table.is_strong:
            return item
        try:
            async with self._connect(self._node.status.me) as link:
                payload, version = await _read_strong(link, stored_key)
        except Unavailable as error:
            return item._replace(problem=str(error))
        return item._replace(payload=payload, version=version)

    async def _read_copy(
        self, copy: ReplicaCopy, request: ReplicaGet | AcceptorStateRequest
    ) -> ReplicaCopy:
        try:
            async with self._connect(copy.node) as link:
                response = await link.request(request.kind, *request[2:])
                if isinstance(response, ReplicaRefused) and response.cause == BEHIND:
                    # A member checks a whole frame before it applies the link's first ClientEpoch.
                    response = await link.request(request.kind, *request[2:])
        except Unavailable as error:
            return copy._replace(problem=error.failure.message)
        except AccessDenied as error:
            return copy._replace(problem=str(error))
        if isinstance(response, ReplicaRefused):
            return copy._replace(problem=response.cause)
        is_record = isinstance(response, ReplicaRecord)
        return copy._replace(record=response.record if is_record else response.value)

    def _locate(self, table: TableConfig, key: bytes, sort_key: bytes = b"") -> PartitionId:
        limits = self._node.config.limits
        for name, size, limit in (
            ("key", len(key), limits.key_bytes_max),
            ("sort key", len(sort_key), limits.sort_key_bytes_max),
        ):
            if size > limit:
                raise InvalidRequest(f"the {name} has {size:,} bytes; use at most {limit:,}")
        return partition_of(token_of(table.id, key), self._node.config.partitions)

    def _plan_scan(self, table: TableConfig, key: bytes | None, cursor: bytes) -> RangeScan:
        if key is None:
            scan = build_scan_range(table.id, self._node.config.partitions)
        else:
            partition, limit = self._locate(table, key), self._node.config.limits.sort_key_bytes_max
            scan = build_query_range(partition, table.id, key, sort_key_bytes_max=limit)
        try:
            return scan.resumed(bytes.fromhex(cursor.decode())) if cursor else scan
        except ValueError:
            raise InvalidRequest("the cursor is invalid; start again at the first page") from None


async def _query(link: MemberLink, table: TableConfig, span: KeyRange, limit: int) -> QueryResponse:
    fields = (DEADLINE_MS, 0, *span, limit)
    if table.is_strong:
        keys = await link.ask(QUERY_KEYS, QUERY_RESPONSE, *fields)
        return await resolve_page(keys, limit, partial(_read_strong, link))
    page: QueryResponse = await link.request(QUERY, *fields, 0, TABLE_PR)
    return page


async def _read_strong(link: MemberLink, key: ItemKey) -> tuple[bytes | None, int]:
    response = await link.ask(STRONG_GET, STRONG_RESPONSE, DEADLINE_MS, 0, *parse_item_key(key)[1:])
    return response.payload, response.version
