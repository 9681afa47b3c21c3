"""Pages of strong tables over gRPC: their keys first, then each item is read by itself.

    Query ─▶ QueryKeys: a majority knows every key ─▶ a StrongGet of each ─▶ QueryDone as of others

So each item is as a Get at some time since the page was asked for would find it, not all at one
time; none that had a value all that while is left out.
"""

import asyncio
from typing import TypeAlias

from dynamo.errors import Failure
from dynamo.keys import parse_item_key
from dynamo.messages_query import QUERY_KEYS, Query, QueryDone, QueryKeys
from dynamo.messages_strong import STRONG_GET, StrongDone, StrongGet, version_context
from dynamo.types import ItemKey
from dynamo_node.door import Answer, Ask, Request

READS_AT_ONCE = 32
"""Items that one stream reads at one time. Raising it: fewer pauses; lowering it: less memory for
each stream."""

Found: TypeAlias = tuple[ItemKey, tuple[bytes, ...], bytes]
"""An item as pages hold it: key, values and context, or version in its place."""


async def strong_page(ask: Ask, query: Request, time_ms: int) -> Answer | Failure:
    """The first items of a span that have a value; or why there are none."""
    assert isinstance(query, Query), "this is asked for pages"
    now_s = asyncio.get_running_loop().time
    until_s, most = now_s() + time_ms / 1000, min(query.limit, READS_AT_ONCE)
    listed = await ask(QueryKeys(QUERY_KEYS, 0, time_ms, *query[3:7], most), time_ms)
    if not isinstance(listed, QueryDone):
        return listed
    keys = [key for key, *_ in listed.items[:most]]  # owners that differ know more together
    left_ms = int((until_s - now_s()) * 1000)
    answers = await asyncio.gather(*(ask(strong_read(key, left_ms), left_ms) for key in keys))
    items: list[Found] = []
    for key, answer in zip(keys, answers, strict=True):
        if not isinstance(answer, StrongDone):
            return answer
        if answer.payload is not None:
            items.append(strong_found(key, answer.version, answer.payload))
    upto = listed.upto if len(keys) == len(listed.items) else keys[-1]
    return listed._replace(items=tuple(items), upto=upto)


def strong_read(key: ItemKey, time_ms: int) -> StrongGet:
    """The question for an item."""
    _, table, partition_key, sort_key = parse_item_key(key)
    return StrongGet(STRONG_GET, 0, time_ms, 0, table, partition_key, sort_key)


def strong_found(key: ItemKey, number: int, payload: bytes | None) -> Found:
    """One version of an item, as items of other tables stand in pages."""
    return key, () if payload is None else (payload,), version_context(number)
