"""Connect `dynamo.operations.strong_pages` to the node's own API, for gRPC queries and scans."""

import asyncio

from dynamo.errors import Failure
from dynamo.messages.query import QUERY_KEYS, Query, QueryKeys, QueryResponse
from dynamo.messages.strong import STRONG_GET, StrongGet, StrongResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.types import ItemKey
from dynamo.operations.strong_pages import resolve_page
from dynamo_node.api.node_api import Answer, Ask, Request


class _ReadFailed(Exception):
    """Carries the node's response to a failed read out of `resolve_page`."""

    def __init__(self, answer: Answer | Failure) -> None:
        super().__init__(answer)
        self.answer = answer


async def strong_page(ask: Ask, query: Request, time_ms: int) -> Answer | Failure:
    """Return the first live items of a key range, or the failure."""
    assert isinstance(query, Query), "only queries have pages"
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + time_ms / 1000

    async def read(key: ItemKey) -> tuple[bytes | None, int]:
        _, table, partition_key, sort_key = parse_item_key(key)
        left_ms = int((until_s - now_s()) * 1000)
        get = StrongGet(STRONG_GET, 0, left_ms, 0, table, partition_key, sort_key)
        answer = await ask(get, left_ms)
        if not isinstance(answer, StrongResponse):
            raise _ReadFailed(answer)
        return answer.payload, answer.version

    request = QueryKeys(
        QUERY_KEYS, 0, time_ms, query.epoch, query.after, query.until, query.reverse, query.limit
    )
    page = await ask(request, time_ms)
    if not isinstance(page, QueryResponse):
        return page
    try:
        return await resolve_page(page, query.limit, read)
    except _ReadFailed as error:
        return error.answer
