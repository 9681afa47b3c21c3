"""Read transactional and DynamoDB tables from this node's transaction service, as the viewer."""

import asyncio
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec.structs import replace

from dynamo.errors import CannotDecode, DynamoError, InvalidRequest, Unavailable
from dynamo.messages.transactions import TRANSACTION_REQUEST, TRANSACTION_RESPONSE
from dynamo.model.types import NodeId
from dynamo.transactions.schema import BackfillProgress, TableInfo
from dynamo.transactions.service import requests
from dynamo.transactions.service.wire import pack_request, unpack_reply
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.table_model import Description, TableModel, build_model
from dynamo.transactions.tables import needs_backfill
from dynamo_node.api.console.data.items import (
    DEADLINE_MS,
    PAGE_BYTES_TARGET,
    PAGE_ITEMS,
    SCAN_TIME_S,
)
from dynamo_node.api.console.data.members import TIMEOUT_MS, Connect, MemberLink

SELECT_DEADLINE_MS = 2500
"""The service searches for a page's first item during half of this time."""
CURSOR_BYTES_MAX = 9 << 10
"""Before Base64. It holds the longest keys of a DynamoDB item and of its index."""


class TableDetails(NamedTuple):
    """A table's definition and the progress of its backfill."""

    model: TableModel
    description: Description


class RowPage(NamedTuple):
    """Items with encoded values, and the cursor of the next page, if there is one."""

    rows: list[requests.Row]
    cursor: str


class TransactionReader:
    """Its methods raise DynamoError."""

    def __init__(self, connect: Connect, me: NodeId) -> None:
        self._connect, self._me = connect, me

    async def list_names(self) -> list[str]:
        """Return the tables on which the viewer has a grant. This scans the catalog."""
        async with self._connect(self._me) as link:
            names: list[str] = await _call(link, requests.ListTables(), list[str])
        return names

    async def describe(self, name: str) -> TableDetails:
        """Return one table's details."""
        async with self._connect(self._me) as link:
            return await _describe(link, name)

    async def describe_all(self, names: Sequence[str]) -> dict[str, TableDetails | str]:
        """Return each table's details, or why they cannot be read. It raises nothing."""

        async def attempt(link: MemberLink, name: str) -> TableDetails | str:
            try:
                return await _describe(link, name)
            except DynamoError as error:
                return str(error)

        if not names:
            return {}
        try:
            async with self._connect(self._me) as link:
                found = await asyncio.gather(*(attempt(link, name) for name in names))
        except Unavailable as error:
            return dict.fromkeys(names, str(error))
        return dict(zip(names, found, strict=True))

    async def get(self, info: TableInfo, key: bytes, sort_key: bytes) -> bytes | None:
        """Return an item's committed value, encoded."""
        request = requests.Get(requests.Item(info.name, key, sort_key, info.id))
        async with self._connect(self._me) as link:
            value: bytes | None = await _call(link, request, bytes | None)
        return value

    async def read_page(
        self, info: TableInfo, index: str | None, key: bytes | None, cursor: bytes
    ) -> RowPage:
        """List the items of a table or an index, or of one of its keys, from a page's cursor."""
        rows: list[requests.Row] = []
        after, loop = _parse_cursor(cursor), asyncio.get_running_loop()
        if index is not None and after is not None and after.key and after.value is None:
            after = replace(after, value=await self.get(info, after.key, after.sort_key))
            if after.value is None:
                raise InvalidRequest("the last item shown is gone; start again at the first page")
        until_s = loop.time() + SCAN_TIME_S
        async with self._connect(self._me) as link:
            while True:
                limit, encoded = PAGE_ITEMS - len(rows), requests.encode(key)
                request = requests.Select(info.name, limit, info.id, index, encoded, after=after)
                deadline_ms = DEADLINE_MS if rows else SELECT_DEADLINE_MS
                try:
                    page: requests.Rows = await _call(link, request, requests.Rows, deadline_ms)
                except Unavailable:
                    if not rows:
                        raise
                    break  # The next page tries again.
                rows, after = rows + page.rows, page.after
                size = sum(len(row.value or b"") for row in rows)
                is_full = len(rows) >= PAGE_ITEMS or size > PAGE_BYTES_TARGET
                if after is None or is_full or loop.time() > until_s:
                    break
        return RowPage(rows, "" if after is None else _format_cursor(after))


async def _describe(link: MemberLink, name: str) -> TableDetails:
    encoded = await _call(link, requests.Describe(name, cached=True), TableInfo)
    info, progress = requests.convert_info(encoded, requests.decode), None
    if needs_backfill(info):
        with suppress(Unavailable):
            progress = await _call(link, requests.MeasureBackfill(name), BackfillProgress | None)
    model = build_model(info)
    return TableDetails(model, model.describe(progress))


async def _call(
    link: MemberLink, request: requests.Request, reply_type: Any, deadline_ms: int = DEADLINE_MS
) -> Any:
    response = await link.ask(
        TRANSACTION_REQUEST,
        TRANSACTION_RESPONSE,
        deadline_ms,
        pack_request(request),
        timeout_ms=deadline_ms + TIMEOUT_MS - DEADLINE_MS,
    )
    return unpack_reply(response.error, response.body, reply_type)


def _format_cursor(after: requests.Row) -> str:
    """Indexed fields may have any length. If a link cannot hold them, the next page reads them."""
    packed = pack(after)
    if len(packed) > CURSOR_BYTES_MAX:
        packed = pack(replace(after, value=None))
    return urlsafe_b64encode(packed).decode()


def _parse_cursor(cursor: bytes) -> requests.Row | None:
    try:
        return unpack(urlsafe_b64decode(cursor), requests.Row) if cursor else None
    except ValueError, CannotDecode:
        raise InvalidRequest("the cursor is invalid; start again at the first page") from None
