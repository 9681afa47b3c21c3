"""Until when a call of several steps may take."""

import asyncio

from dynamo_shop.domain.errors import Unsettled


class Deadline:
    """So many milliseconds from now, by the loop's clock."""

    def __init__(self, timeout_ms: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._at_s = self._loop.time() + timeout_ms / 1000

    def is_over(self, within_ms: float = 0) -> bool:
        """Whether it is reached so soon."""
        return (self._at_s - self._loop.time()) * 1000 <= within_ms

    def left_ms(self) -> float:
        """What the next step may take. Raises Unsettled once nothing is left."""
        left_ms = (self._at_s - self._loop.time()) * 1000
        if left_ms <= 0:
            raise Unsettled("the time ran out between two steps; repeat the call to go on")
        return left_ms
