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

from dynamo.component import Decision
from dynamo.config import TableConfig
from dynamo.exchanges import Ask, Exchanges, Reply, Task
from dynamo.messages.anti_entropy import GcSafetyResponse
from dynamo.messages.events import Broadcast
from dynamo.messages.kv import REPLICA_GET, ReplicaGet
from dynamo.model.effective_tables import list_holding_slots
from dynamo.model.keys import partition_of_key, table_of_key
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.ports import NO_HINT
from dynamo.records.codec import DIGEST_BYTES
from dynamo.repair.gc.safety_check import build_tree_request, list_vacated_members
from dynamo.repair.handoff.hints import LocalCopies
from dynamo.ring.joint import Rings

OPEN_MAX = 64
"""Concurrent checks, of two round trips each. Raising it closes gaps sooner after a crash; lowering
it sends fewer messages at once."""
TIMEOUT_MS = 5000.0


class GapCompaction(Exchanges):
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
        super().__init__()
        self.tag = tag
        self._me, self._rings, self._tables = me, rings, tables
        self._next_id, self._up = next_id, up
        self._everything, self._close_gaps = everything, close_gaps
        self._open: set[ItemKey] = set()

    def begin(self, key: ItemKey, record: bytes, now_ms: float) -> list[Decision]:
        """Start a check for a record that all owners were seen to have."""
        return [] if key in self._open else self.start(self._check(key, record), now_ms)

    def validate(self) -> None:
        assert len(self.tasks) <= OPEN_MAX, "too many gap checks"

    def _check(self, key: ItemKey, record: bytes) -> Task:
        table, rings = self._tables[table_of_key(key)], self._rings
        tree = partition_of_key(key), table.placement
        owners = set(rings.owners(*tree))
        others = set(rings.members_in(list_holding_slots(table))) - owners
        has_agreed = table.serving == table.placement  # a shipment shows only W owners
        if has_agreed and rings.never_changed and not (table.sloppy and others):
            self._close_gaps(key, record)  # no hint or former owner can exist
            return
        if rings.target is not None or self._me not in owners or len(self.tasks) >= OPEN_MAX:
            return
        vacated, co_owners = set(list_vacated_members(rings, table)), owners - {self._me}
        if not self._up >= others | co_owners or self._everything(key) != (record, ""):
            return

        def objects(reply: Reply) -> bool:
            if isinstance(reply.message, GcSafetyResponse):
                return not reply.message.places
            return not (reply.is_same or (reply.cause == NO_HINT and reply.node in others))

        for nodes in others | co_owners, co_owners:
            id = self._next_id()
            by_key = ReplicaGet(REPLICA_GET, id, key, record[:DIGEST_BYTES])
            by_tree = build_tree_request(id, rings.epoch, tree)
            ask = Ask([Broadcast(tuple(sorted(nodes - vacated)), by_key)], TIMEOUT_MS, objects)
            ask.add(Broadcast(tuple(sorted(nodes & vacated)), by_tree))
            self._open.add(key)
            yield ask
            self._open.remove(key)
            if ask.pending or any(map(objects, ask.replies)):
                return
        if self._everything(key) == (record, ""):
            self._close_gaps(key, record)
