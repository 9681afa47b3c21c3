"""Coordination by a non-owner while no owner is reachable.

    owners       n1 ✗   n2 ✗   n3 ✗
    n4 (local)   durable hint for n1 ─▶ n5: HintPut(owner = n2) ─▶ W = 2

Writes succeed while any W members are up (Dynamo paper, sections 2.3 and 4.6). The coordinator
takes the first owner's slot, builds on its hints for the item, and assigns the other slots to
fallbacks. Every copy is a hint, so every copy reaches the owners later.

A non-owner lacks three things that an owner has:

1. Its own earlier dots. Once a hint is dropped they become a gap under the next dot rather than
counting as seen (`Identity.hint_dropped`). The same applies if the node becomes an owner while its
dots are in hints (`Identity.note_hinted_dot`).
2. The watermark of collected tombstones. It rejects any operation old enough to be affected.
3. Fences. It rejects operations older than the last outcome lookup it answered for the item, which
may have been reported as not applied (design/retries.md#outcome-lookups).

See design/requests.md#when-no-owner-is-reachable.
"""

from collections import OrderedDict
from collections.abc import Hashable
from typing import Protocol

from dynamo.coordination.writes.fallbacks import Fallbacks
from dynamo.model.hlc import stamp_ms
from dynamo.model.types import ItemKey, NodeId, OperationId
from dynamo.model.workers import node_of
from dynamo.records.record import operation_stamp

FENCED_KEYS_MAX = 8192
"""Items whose last outcome lookup is remembered; an evicted time applies to all items. Raising it:
about 200 bytes each; lowering it: lookups delay non-owner writes to unrelated items."""


class HintStore(Protocol):
    """The local hint store."""

    def find_writes(self, key: ItemKey, owners: tuple[NodeId, ...]) -> bytes | None:
        """Return the merge of an item's hints, if they hold a write. Raises CorruptData."""

    def everything(self, key: ItemKey) -> tuple[bytes | None, str]:
        """Return the merge of the item's local record and hints, and an error text or ""."""

    def refuses(self, owner: NodeId, key: ItemKey, size: int) -> str:
        """Return why a hint of `size` bytes cannot be stored, or "" if it can."""

    def keep_own(
        self, owner: NodeId, key: ItemKey, record: bytes, base: bytes, token: Hashable
    ) -> None:
        """Store a locally built record as a hint; `token` is returned once it is durable."""


class FencedKeys:
    """A bounded record of the times up to which an item's operations may have been fenced."""

    __slots__ = ("_by_key", "_since_ms")

    def __init__(self) -> None:
        self._by_key: OrderedDict[ItemKey, int] = OrderedDict()
        self._since_ms = 0

    def begin(self, wall_ms: int) -> None:
        """Cover lookups that an earlier run may have answered. Only the first call counts."""
        self._since_ms = self._since_ms or wall_ms

    def renew(self, wall_ms: int) -> None:
        """Cover all items up to `wall_ms`, because records that may hold fences were dropped."""
        self._since_ms = max(self._since_ms, wall_ms)

    def note(self, key: ItemKey, wall_ms: int) -> None:
        """Record an outcome lookup for this item."""
        self._by_key[key] = max(self._by_key.get(key, 0), wall_ms)
        self._by_key.move_to_end(key)
        if len(self._by_key) > FENCED_KEYS_MAX:
            _, oldest_ms = self._by_key.popitem(last=False)
            self._since_ms = max(self._since_ms, oldest_ms)

    def may_cover(self, key: ItemKey, operation: OperationId, skew_ms: int) -> bool:
        """Return whether the operation may have been fenced.

        Skew counts twice: from the client to the lookup's coordinator, and from there to this node.
        """
        newest_ms = max(self._since_ms, self._by_key.get(key, 0))
        return stamp_ms(operation_stamp(operation)) <= newest_ms + 2 * skew_ms


def is_old(operation: OperationId, before_ms: int) -> bool:
    """Return whether the operation was stamped at or before `before_ms`."""
    return stamp_ms(operation_stamp(operation)) <= before_ms


def assign_non_owner_slots(
    me: NodeId, owners: tuple[NodeId, ...], order: tuple[NodeId, ...]
) -> Fallbacks:
    """Assign the first owner's slot to `me` and mark the other owners absent.

    If an owner is a worker of the same node, `me` takes that slot: a node accounts for one copy.
    """
    fallbacks = Fallbacks(order)
    slot = next((owner for owner in owners if node_of(owner) == node_of(me)), owners[0])
    fallbacks.owner_of[me], fallbacks.absent = slot, [owner for owner in owners if owner != slot]
    return fallbacks
