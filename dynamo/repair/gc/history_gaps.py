"""Closes the gaps in a record's causal history once no node has a dot in them.

Closing a gap marks its dots as overwritten. A dot that a coordinator sent and forgot in a crash may
survive in a hint or on a former owner, and would be discarded if it arrived afterwards. So:

  1. Every member of the regions that hold or once held the table confirms that it has no other
     version of the item. This includes owners, which may have hints from before a ring change.
     A region that the table has left gets no key, and confirms the whole tree (`safety_check`).
  2. The owners confirm again that they have exactly this record.

Invariant: a hint or a former owner's record is deleted only after the owner has it durably, so a
copy that moves during the check is seen in one of the two rounds. If a response is missing, the
gaps stay until a later write triggers another check.

See design/records.md#closing-gaps.
"""

from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from dynamo.component import Component
from dynamo.config import TableConfig
from dynamo.messages.anti_entropy import GcSafetyResponse
from dynamo.messages.events import Broadcast, Effect
from dynamo.messages.kv import REPLICA_GET, ReplicaGet
from dynamo.model.effective_tables import list_holding_slots
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.ports import NO_HINT
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.anti_entropy.trees import TreeName
from dynamo.repair.gc.safety_check import build_tree_request, list_vacated_members
from dynamo.repair.handoff.hints import LocalCopies
from dynamo.ring.joint import Rings

OPEN_MAX = 64
"""Concurrent checks, of two round trips each. Raising it closes gaps sooner after a crash; lowering
it sends fewer messages at once."""


@dataclass(slots=True, eq=False)
class _GapCheck:
    key: ItemKey
    record: bytes
    tree: TreeName
    others: set[NodeId]
    """Non-owners, which may respond that they have nothing."""
    vacated: set[NodeId]
    """Those of them in a region that the table has left."""
    owners: set[NodeId]
    """The nodes of the second round."""
    waiting: set[NodeId]


class GapCompaction(Component):
    def __init__(
        self,
        me: NodeId,
        rings: Rings,
        tables: Mapping[TableId, TableConfig],
        tag: int,
        next_id: Callable[[], int],
        up: AbstractSet[NodeId],
        everything: Callable[[ItemKey], LocalCopies],
        close_gaps: Callable[[ItemKey, bytes], object],
    ) -> None:
        """`tag` is that of the ids from `next_id`. `up` is the live set of linked peers.
        `everything` merges all local copies of an item. `close_gaps` closes a record's gaps unless
        it has changed."""
        self.tag = tag
        self._me, self._rings, self._tables = me, rings, tables
        self._next_id, self._up = next_id, up
        self._everything, self._close_gaps = everything, close_gaps
        self._open: dict[int, _GapCheck] = {}

    def begin(self, key: ItemKey, record: bytes) -> list[Broadcast]:
        """Start a check for a record that all owners were seen to have."""
        table, rings = self._tables[table_of_key(key)], self._rings
        tree = partition_of_key(key), table.placement
        owners = set(rings.owners(*tree))
        others = set(rings.members_in(list_holding_slots(table))) - owners
        has_agreed = table.serving == table.placement  # a shipment shows only W owners
        if has_agreed and rings.never_changed and not (table.sloppy and others):
            self._close_gaps(key, record)  # no hint or former owner can exist
            return []
        if rings.target is not None or self._me not in owners or len(self._open) >= OPEN_MAX:
            return []
        vacated, co_owners = set(list_vacated_members(rings, table)), owners - {self._me}
        check = _GapCheck(key, record, tree, others, vacated, co_owners, waiting=others | co_owners)
        if not self._up >= check.waiting or self._is_open(key) or self._has_other_version(check):
            return []
        return self._start_round(check)

    def refused(self, node: NodeId, id: int, cause: str, now_ms: float) -> list[Broadcast]:
        """Count a non-owner's NO_HINT as a confirmation. Any other refusal ends the check."""
        check = self._open.get(id)
        if check is not None and cause == NO_HINT and node in check.others:
            return self._answered(node, id)
        self._open.pop(id, None)
        return []

    def same(self, node: NodeId, id: int, now_ms: float) -> list[Broadcast]:
        """Count a node that has exactly this record."""
        return self._answered(node, id)

    def answered(
        self, node: NodeId, id: int, record: bytes | None, now_ms: float
    ) -> list[Broadcast]:
        """End the check, because a node has another version."""
        self._open.pop(id, None)
        return []

    def waits_for(self, id: int) -> bool:
        return id in self._open

    def on_safety_response(self, node: NodeId, message: GcSafetyResponse) -> list[Broadcast]:
        """Count a member that has nothing of the item's tree. Otherwise end the check."""
        if message.places:
            return self._answered(node, message.id)
        self._open.pop(message.id, None)
        return []

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        """End the checks that need this peer."""
        for id in [id for id, check in self._open.items() if node in check.waiting | check.owners]:
            del self._open[id]
        return []

    def validate(self) -> None:
        assert len(self._open) <= OPEN_MAX, "too many gap checks"
        for check in self._open.values():
            assert check.waiting, "a finished gap check is still open"

    def _has_other_version(self, check: _GapCheck) -> bool:
        return self._everything(check.key) != (check.record, "")

    def _is_open(self, key: ItemKey) -> bool:
        return any(check.key == key for check in self._open.values())

    def _start_round(self, check: _GapCheck) -> list[Broadcast]:
        """Send the next round, or close the gaps if no node remains."""
        if not check.waiting:
            if not self._has_other_version(check):
                self._close_gaps(check.key, check.record)
            return []
        id = self._next_id()
        self._open[id] = check
        by_key = ReplicaGet(REPLICA_GET, id, check.key, check.record[:DIGEST_BYTES])
        by_tree = build_tree_request(id, self._rings.epoch, check.tree)
        groups = (check.waiting - check.vacated, by_key), (check.waiting & check.vacated, by_tree)
        return [Broadcast(tuple(sorted(nodes)), request) for nodes, request in groups if nodes]

    def _answered(self, node: NodeId, id: int) -> list[Broadcast]:
        check = self._open.get(id)
        if check is None:
            return []
        check.waiting.discard(node)
        if check.waiting:
            return []
        del self._open[id]
        check.waiting, check.owners = check.owners, set()
        return self._start_round(check)
