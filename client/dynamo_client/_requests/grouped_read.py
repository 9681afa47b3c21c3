"""Coalesces concurrent gets into one message per replica (design/requests.md#concurrent-requests).

    gets of one event loop iteration ─▶ same table, R and owners ─▶ one GroupedRead ─▶ each future

Invariant: a get is answered from its group only if R replicas returned the same version of its
item, after the get was issued. Otherwise it is repeated as a single read, which merges and repairs.
A group chooses replicas, hedges and fails over exactly like a single read. The gets of a strong
table form a `RegisterGroup` instead.
"""

from typing import Any, Final

from dynamo.coordination.reads.quorum_read import find_unconfirmed
from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.batch import REPLICA_GETS, REPLICA_RECORDS, ReplicaRecords
from dynamo.messages.kv import REPLICA_REFUSED, ReplicaRefused
from dynamo.messages.registry import parse
from dynamo.model.keys import partition_of_key
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, PartitionId
from dynamo.wire import Message
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.quorum_read import ReplicaRead
from dynamo_client._requests.register_read import RegisterGroup

GROUP_ITEMS_MAX: Final = 32
"""Raising it saves messages; lowering it lets the client and the nodes work at the same time."""
GROUP_ITEMS_MIN: Final = 3
"""Fewer reads are cheaper one by one."""
DEADLINE_SPREAD_MS: Final = 5.0
"""A group has the latest deadline of its reads, at most this much after the earliest."""


class GroupedRead(ReplicaRead):
    """Reads items with the same owners. Each item's future gets the agreed record (None if there
    is none), or the result of a single read."""

    __slots__ = (
        "_keys",
        "_responses",
        "_was_rejected",
        "first_deadline_ms",
        "futures",
    )

    def __init__(
        self, router: Router, key: ItemKey, table: TableConfig, quorum: int, deadline_ms: float
    ) -> None:
        """`key` is any of the items, for its owners."""
        completion: Any = _Completion(self)
        super().__init__(router, key, partition_of_key(key), table, quorum, deadline_ms, completion)
        self.first_deadline_ms = deadline_ms
        self._keys: list[ItemKey] = []
        self.futures: list[Future] = []
        self._responses: list[tuple[ReplicaRecords, bool]] = []
        """Each response, and whether it has digests."""
        self._was_rejected = False

    def add(self, key: ItemKey, deadline_ms: float) -> Future:
        """Add an item before the group begins."""
        future = self._calls.future()
        self._keys.append(key)
        self.futures.append(future)
        if deadline_ms > self.deadline_ms:
            self.deadline_ms = deadline_ms
        return future

    def begin(self, now_ms: float) -> None:
        """Send the group, or its items one by one if they are few or the client has no room."""
        calls, count = self._calls, len(self._keys)
        is_full = calls.grouped_reads + count > IN_FLIGHT_MAX
        if count < GROUP_ITEMS_MIN or is_full or calls.failure is not None:
            self.future.set_result(None)
            return
        calls.grouped_reads += count
        calls.hedging.budget.earn()
        calls.begin(self, now_ms)

    def on_response(self, peer: Peer, message: Message, now_ms: float) -> None:
        """Handle a replica's records, digests or rejection."""
        response: Any = parse(message)
        if message[0] == REPLICA_RECORDS and len(response.refused) >= len(self._keys):
            response = ReplicaRefused(REPLICA_REFUSED, self.id, "every item was refused")
        if response[0] != REPLICA_RECORDS:
            self._was_rejected = True
            self._handle_rejection(peer, response, now_ms)
            return
        if len(response.found) > len(self._keys):
            raise ProtocolViolation("more records than keys")
        if peer not in self._sent_ms or self._replace_if_behind(peer, now_ms):
            return
        took_ms = now_ms - self._sent_ms.pop(peer)
        peer.record_response(took_ms)
        self._responses.append((response, peer in self._digest_peers))
        if self._read.answer(peer.node, None):
            self._calls.hedging.record_response(took_ms - peer.rtt_ms)
            self._calls.finish(self, self._read)

    def release(self) -> None:
        super().release()
        self._calls.grouped_reads -= len(self._keys)

    def _send(self, peer: Peer, now_ms: float, known: bytes | None) -> None:
        self._sent_ms[peer] = now_ms
        digests = 0 if known is None else len(self._keys)
        peer.send_read((REPLICA_GETS, self.id, digests, self._keys), self.deadline_ms, now_ms)

    def complete(self, result: Any) -> None:
        """Pass the group's outcome on to its items; None means that it was not sent."""
        now_ms = self._calls.now_ms()
        if result is None:
            self._read_all_alone(now_ms)
        elif type(result) is not Failure:
            self._resolve_items(now_ms)
        elif self._was_rejected and result.code is Code.QUORUM_NOT_REACHED:
            self._read_all_alone(now_ms)  # the rejection may be about only some of the items
        else:
            for future in self.futures:
                if not future.done():
                    future.set_result(result)

    def _resolve_items(self, now_ms: float) -> None:
        records = next(each.found for each, are_digests in self._responses if not are_digests)
        disputed = set(range(len(records), len(self._keys)))  # they did not fit the response
        for (_, _, found, refused), are_digests in self._responses:
            disputed.update(find_unconfirmed(records, found, refused, are_digests=are_digests))
        for index, future in enumerate(self.futures):
            if index in disputed:
                self._read_alone(index, now_ms)
            elif not future.done():
                future.set_result(records[index])

    def _read_all_alone(self, now_ms: float) -> None:
        for index in range(len(self._keys)):
            self._read_alone(index, now_ms)

    def _read_alone(self, index: int, now_ms: float) -> None:
        key, future, calls = self._keys[index], self.futures[index], self._calls
        if future.done():  # cancelled
            return
        if calls.failure is not None:
            future.set_result(calls.failure)
            return
        partition = partition_of_key(key)
        read = ReplicaRead(
            self._router, key, partition, self._table, self._quorum, self.deadline_ms, future
        )
        read._generation = self._generation  # N and R are those of the group's ring
        read.is_counted = bool(self._read.asked)
        calls.hedging.budget.earn()
        calls.begin(read, now_ms, is_retry=read.is_counted)


class _Completion:
    """Stands in for a group's future, whose callbacks would take another loop iteration."""

    __slots__ = ("_group",)

    def __init__(self, group: GroupedRead) -> None:
        self._group: GroupedRead | None = group

    def done(self) -> bool:
        return self._group is None

    def result(self) -> None:
        return None

    def set_result(self, result: Any) -> None:
        group, self._group = self._group, None
        assert group is not None, "a group completes once"
        group.complete(result)


class ReadCoalescer:
    """Collects gets until the end of the event loop's iteration, while the client is busy."""

    __slots__ = ("_calls", "_count", "_groups", "_is_strong", "_router", "_was_busy")

    def __init__(self, router: Router, *, is_strong: bool = False) -> None:
        self._router, self._calls, self._is_strong = router, router.calls, is_strong
        self._groups: dict[tuple[int, int, frozenset[Peer]], GroupedRead | RegisterGroup] = {}
        self._count = 0
        """Gets in this iteration."""
        self._was_busy = False

    def add(
        self,
        table: TableConfig,
        partition: PartitionId,
        key: ItemKey,
        quorum: int,
        deadline_ms: float,
    ) -> Future | None:
        """Return the get's future, or None if it should be sent alone."""
        calls = self._calls
        if not self._count:
            is_idle = not (self._was_busy or calls.in_flight)
            # A blocked caller runs no further iteration, and a span belongs to one caller.
            if is_idle or calls.is_caller_blocked or calls.tracer is not None:
                return None
        if self._router.view.rings.quorum(partition, table, table.serving, quorum).sides:
            return None  # moving partitions with the same owners can have different quorums
        if not self._count:
            calls.call_soon(self.flush)
        name = table.id, quorum, self._router.owner_set(partition, table.serving)
        group = self._groups.get(name)
        if group is None:
            if self._is_strong:
                group = RegisterGroup(self._router, table, key, quorum, deadline_ms)
            else:
                group = GroupedRead(self._router, key, table, quorum, deadline_ms)
            self._groups[name] = group
        elif not 0 <= deadline_ms - group.first_deadline_ms <= DEADLINE_SPREAD_MS:
            self._groups.pop(name).begin(self._calls.now_ms())
            return self.add(table, partition, key, quorum, deadline_ms)
        self._count += 1
        future = group.add(key, deadline_ms)
        if len(group.futures) == GROUP_ITEMS_MAX:
            self._groups.pop(name).begin(self._calls.now_ms())
        return future

    def flush(self) -> None:
        """Begin the groups of this iteration."""
        groups, self._groups, now_ms = self._groups, {}, self._calls.now_ms()
        self._was_busy, self._count = self._count >= GROUP_ITEMS_MIN, 0
        for group in groups.values():
            group.begin(now_ms)
