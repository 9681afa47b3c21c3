"""What coordination machines ask of the kernel beside effects, and how answers find them.

Requests to replicas carry an id whose lowest bits name the machine that waits for the answer.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from dynamo.errors import Code
from dynamo.messages.events import Effect
from dynamo.model.types import ItemKey
from dynamo.ports import BEHIND, UNKNOWN_TABLE

EPOCH_MISMATCH: Final = (BEHIND, UNKNOWN_TABLE)
"""Causes with which a healthy replica rejects requests while a new epoch propagates."""

PUTS, GETS, OUTCOMES, REPAIRS, HANDOFF, STRAYS, CLOSING, DURABLE_GETS, QUERIES = range(9)
BATCHES, STRONG, STREAMS, EXPIRY = 9, 10, 11, 12
KEYED_PUTS: Final = 14
READS: Final = (GETS, DURABLE_GETS)
"""Gets, and those with blocking repair: these want to be told only what is durable."""
WANT_MORE: Final = (OUTCOMES, CLOSING, DURABLE_GETS)
"""Whose questions are not answered like a reader's. The first two want to know of everything that a
node keeps of an item, not only what readers are shown."""
TAG_BITS: Final = 4
TAG_MASK: Final = (1 << TAG_BITS) - 1

TIMER_GRAIN_MS: Final = 5.0


class NeedsRepair(NamedTuple):
    """The owners of this item differ."""

    key: ItemKey


class AllAgree(NamedTuple):
    """Every owner holds exactly this record durably, so its gaps may be closed."""

    key: ItemKey
    record: bytes


Decision = Effect | NeedsRepair | AllAgree


def short_of_quorum(causes: Iterable[tuple[str, str]]) -> Code:
    """What it means that a quorum is out of reach. Who refuses as by an older ring knows a newer
    one, and who does not know the table will soon: the client is to ask again, by that."""
    behind = any(cause in EPOCH_MISMATCH for _, cause in causes)
    return Code.WRONG_RING if behind else Code.QUORUM_NOT_REACHED


class RequestIds:
    """Request ids of one machine, from those of its node's start on (`Identity.first_request`)."""

    __slots__ = ("last",)

    def __init__(self, tag: int, first: int) -> None:
        self.last = first + tag
        """The newest."""

    def next(self) -> int:
        """An id that no request of this node has had."""
        self.last += 1 << TAG_BITS
        return self.last
