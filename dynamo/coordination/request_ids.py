"""Request ids and their routing tags.

The low four bits of a replica request's id tell the sender which component gets the response. Some
tags also change how the replica serves the request, so their values are part of the wire protocol.

A new component needs no tag of its own: any number of them can use `SHARED`.
"""

from typing import Final

PUTS: Final = 0
GETS: Final = 1
OUTCOMES: Final = 2
"""Outcome lookups. The replica includes its hints and records the lookup."""
REPAIRS: Final = 3
HANDOFF: Final = 4
FORMER_OWNER_HANDOFF: Final = 5
"""Handoff from a former owner."""
GAP_COMPACTION: Final = 6
"""History gap compaction. The replica includes its hints."""
DURABLE_GETS: Final = 7
"""Gets with blocking repair. The replica responds once its record is durable."""
QUERIES: Final = 8
BATCHES: Final = 9
STRONG: Final = 10
EXPIRY: Final = 12
SHARED: Final = 14
"""Components with this tag draw ids from `CoordinatorState.shared_ids`. Each is offered every
response and ignores ids that it is not waiting for."""

TAG_BITS: Final = 4
TAG_MASK: Final = (1 << TAG_BITS) - 1


class RequestIds:
    """A sequence of ids with one tag, starting from `Identity.first_request`."""

    __slots__ = ("last",)

    def __init__(self, tag: int, first: int) -> None:
        self.last = first + tag

    def next(self) -> int:
        """Return an unused id."""
        self.last += 1 << TAG_BITS
        return self.last
