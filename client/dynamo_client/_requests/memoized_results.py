"""Read, store and invalidate the results of `memoize`, in a strong or an eventual table.

Invariant: once `invalidate` has returned, no result of a call that began earlier is read, as far as
the table's reads see its deletes. A result's key includes a random *generation*, which is an item
of its own. A call makes sure that the generation is stored before it runs the function, and
`invalidate` deletes it. A late result is therefore stored under a key that nobody can derive.

See design/clients.md#memoizing.
"""

import os
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from dynamo.util.durations import TTL_MS_MAX
from dynamo_client._requests.ttl import NEVER, Duration, parse_ttl_ms
from dynamo_client.codecs import JSON, MSGPACK, encode_value

if TYPE_CHECKING:
    from dynamo_client._requests.call_keys import CallKey

type ResultTable = Any
"""A `Table` or `StrongTable`. Their modules import this one."""

GENERATION = b"generation"
"""The sort key of a generation. It hides the item from a mapping."""
RUN_TIME_MS = 3_600_000
"""How much longer than its results a generation lives, because it is written before the function
runs. Raising it keeps more items; lowering it shortens the TTL of a slower function's results."""


async def read_results(table: ResultTable, key: "CallKey") -> list[Any] | None:
    """Return the stored results of a call, or None if it has no generation."""
    generations = (await table._raw.get(key.group, sort_key=GENERATION)).values
    if not generations:
        return None
    results: list[Any] = (await table.get(key.locate_result(min(generations)))).values
    return results


async def reserve_key(table: ResultTable, key: "CallKey", ttl: Duration, *, is_new: bool) -> str:
    """Return the key for the result of a call that is about to run."""
    if ttl != NEVER:
        ttl = timedelta(milliseconds=min(parse_ttl_ms(ttl) + RUN_TIME_MS, TTL_MS_MAX))
    if not is_new:
        # Unlike a read, this leaves the generation on W replicas, where `invalidate` will find it.
        item = await table._raw.get_and_touch(key.group, sort_key=GENERATION, ttl=ttl)
        if item.found:
            return key.locate_result(min(item.values))
    generation = _draw_generation(table)
    await table._raw.put(key.group, generation, sort_key=GENERATION, ttl=ttl)
    return key.locate_result(generation)


async def invalidate_results(table: ResultTable, key: "CallKey") -> None:
    """End a call's generation, and free the space of this function's result."""
    generations = (await table._raw.get(key.group, sort_key=GENERATION)).values
    await table._raw.delete(key.group, sort_key=GENERATION)
    for generation in generations:
        await table._raw.delete(key.locate_result(generation))


def _draw_generation(table: ResultTable) -> bytes:
    """Encode it so that scans and exports with the table's built-in codec can decode it."""
    return encode_value(JSON if table.codec is JSON else MSGPACK, os.urandom(16).hex())
