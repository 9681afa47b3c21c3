"""Messages that deliver hints to their owner (dynamo.repair.handoff).

HintBatch ─▶ HintBatchStored
"""

from typing import Any, NamedTuple

from dynamo.messages.batch import ITEMS_AT_ONCE_MAX
from dynamo.messages.registry import declare
from dynamo.messages.validation import are_all, are_keyed_rows
from dynamo.model.types import ItemKey


def _check_batch(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= ITEMS_AT_ONCE_MAX and are_keyed_rows(raw[2], (bytes, bytes))


class HintBatch(NamedTuple):
    """Records to merge. An *offer* has only their digests, for a node that may have them."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, bytes], ...]
    is_offer: bool


HINT_BATCH = declare(HintBatch, 670, check=_check_batch, epoch_check=True)


class HintBatchStored(NamedTuple):
    """All items are durable, except those that `lacking` and `refused` index."""

    kind: int
    id: int
    known: int = 0
    """How many of the records the responder had already."""
    lacking: tuple[int, ...] = ()
    """Offered records that it needs whole."""
    refused: tuple[int, ...] = ()
    is_idle: bool = False
    """Whether the responder has no clients."""
    pause_ms: int = 0
    """How long the sender should wait, so that the responder's clients are not delayed."""


HINT_BATCH_STORED = declare(
    HintBatchStored, 671, check=lambda raw: are_all(raw[3], int) and are_all(raw[4], int)
)
