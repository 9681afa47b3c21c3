"""Makes room for puts that meet the sibling limit, in a table with a merge function.

    refused put ─▶ wait for a slot ─▶ put ─▶ refused again ─▶ one caller stores the merge ─┐
                                       ▲───────────────────────────────────────────────────┘

Invariant: the merge is a write of its own. The put keeps its TTL, and its context still covers only
what its caller has seen, so a later write with that context loses nothing.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

from dynamo.errors import TooManySiblings, Unavailable

SLOTS: Final = 32
"""A client's refused puts of one item that try again at once. Raising it has more of them refused
before each merge; lowering it slows a burst."""


class _Queue:
    """One client's refused puts of one item. It lives as long as they do."""

    def __init__(self) -> None:
        self.slots, self.merging = asyncio.Semaphore(SLOTS), asyncio.Lock()
        self.merges = 0


_QUEUES: Final[WeakValueDictionary[Hashable, _Queue]] = WeakValueDictionary()


async def put_with_room(
    item: Hashable,
    put: Callable[[], Awaitable[bytes]],
    store_merge: Callable[[], Awaitable[None]],
    left_ms: Callable[[], float],
) -> bytes:
    """Return the put's context. Raises TooManySiblings if there is no room within its time.

    `item` identifies the client and the item.
    """
    try:
        return await put()
    except TooManySiblings as error:
        refusal = error
    queue = _QUEUES.setdefault(item, _Queue())
    await _acquire(queue.slots, left_ms(), refusal)
    try:
        while left_ms() > 0:
            merges = queue.merges
            with suppress(TooManySiblings):
                return await put()
            await _acquire(queue.merging, left_ms(), refusal)
            try:
                if queue.merges == merges:
                    with suppress(Unavailable):  # an unknown outcome would be taken for the put's
                        await store_merge()
                    queue.merges += 1
            finally:
                queue.merging.release()
    finally:
        queue.slots.release()
    raise refusal


async def _acquire(
    lock: asyncio.Lock | asyncio.Semaphore, left_ms: float, refusal: TooManySiblings
) -> None:
    try:
        async with asyncio.timeout(left_ms / 1000):
            await lock.acquire()
    except TimeoutError:
        raise refusal from None
