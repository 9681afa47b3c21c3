"""Call a shop with batches that shrink while it is too busy to finish them."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.runtime.peers import RETRYABLE_CODES, call_peer
from dynamo_shop.runtime.transport.retries import draw_pauses_ms
from dynamo_shop.util.deadline import Deadline

BATCH = 500
"""The services' limit."""
CALL_TIMEOUT_MS = 15_000
STALL_MS = 150_000
"""An import stops after this long without progress. It suffices to shrink a batch to one item."""


class BatchSizer:
    """Halves the batch size after a transient failure, and raises it slowly after a success."""

    def __init__(self) -> None:
        self._size = BATCH

    async def run[T](
        self, items: Sequence[T], action: Callable[[Sequence[T]], Awaitable[object]]
    ) -> None:
        """`action` must be safe to repeat for any of the items. Raises PeerFailed."""
        stall, pauses_ms = Deadline(STALL_MS), draw_pauses_ms()
        while part := items[: self._size]:
            try:
                await action(part)
            except PeerFailed as error:
                if error.code not in RETRYABLE_CODES or stall.is_over():
                    raise
                self._size = min(self._size, max(1, len(part) // 2))
                await asyncio.sleep(next(pauses_ms) / 1000)
                continue
            if len(part) == self._size:
                self._size = min(BATCH, self._size + 1 + self._size // 8)
            items, stall, pauses_ms = items[len(part) :], Deadline(STALL_MS), draw_pauses_ms()


async def call_once[T](method: Callable[..., Awaitable[T]], request: Any, service: str) -> T:
    """Raises PeerFailed, or InvalidArgument if the shop lacks the service or is too old."""
    try:
        return await call_peer(method, request, CALL_TIMEOUT_MS)
    except PeerFailed as error:
        if error.code != "UNIMPLEMENTED":
            raise
        problem = f"the shop has no {service} service of this release"
        raise InvalidArgument("--address", f"{problem}; start or upgrade it") from None
