"""Concurrent strong puts of one table and coordinator, as one `StrongPutBatch`.

Invariant: a group is only the first attempt of its puts. Each keeps its operation id, and continues
by itself until its own deadline if the node gives no verdict.
"""

from typing import Any

from dynamo.messages.strong import BATCHED_VALUE_BYTES_MAX
from dynamo.model.types import OperationId
from dynamo_client._cluster.calls import Call
from dynamo_client._cluster.peer import IN_FLIGHT_MAX, Peer
from dynamo_client._cluster.router import Router, pick_available
from dynamo_client._cluster.scheduler import Future
from dynamo_client._requests.batch.strong_puts import NOT_SENT, RegisterWrite, StrongPutBatch
from dynamo_client._requests.coalescer import GROUP_ITEMS_MAX, Coalescer, Group
from dynamo_client._requests.handles import ItemLocation


def join_put_group(
    coalescer: Coalescer,
    router: Router,
    write: RegisterWrite,
    operation: OperationId,
    deadline_ms: float,
) -> Future | None:
    """Return the future of the put's `FirstOutcome`, or None if it should be sent alone."""
    calls = router.calls
    if calls.bulk.running:
        calls.bulk.note_other_request()
    if not (coalescer.should_group() and coalescer.is_busy()):
        return None
    place = write.place
    owners = router.coordinators(place.table, place.partition)
    peer = pick_available(owners, (), calls.now_ms(), to_write=True, partition=place.partition)
    if peer is None or not _may_group(peer, write.payload):
        coalescer.begin_all()
        return None
    name = place.table.id, peer
    group: _PutGroup | None = coalescer.find(name, deadline_ms)
    if group is None:
        group = coalescer.groups[name] = _PutGroup(router, peer, place, deadline_ms)
    else:
        calls.retries.earn()  # The group's call earns the first put's share.
    group.batch.add(len(group.futures), write, operation)
    return group.add_future()


class _PutGroup(Group):
    """Has the earliest deadline of its puts."""

    __deletable__ = ("batch",)  # for mypyc

    def __init__(self, router: Router, peer: Peer, place: ItemLocation, deadline_ms: float) -> None:
        super().__init__(router.calls, deadline_ms, GROUP_ITEMS_MAX)
        stand_in: Any = self
        self.batch = StrongPutBatch(router, peer, place, deadline_ms, stand_in, self.futures)

    def create_call(self) -> Call | None:
        return self.batch

    def count_freed(self) -> int:
        return self.batch.count_answered()

    def answer_rest(self, ending: Any) -> None:
        for at, future in enumerate(self.futures):
            if not future.done():
                future.set_result(self.batch.find_outcome(at, ending or NOT_SENT))
        del self.batch  # It refers to this group, and a cycle would wait for the collector.


def _may_group(peer: Peer, payload: bytes | None) -> bool:
    """A node that has rejected a write is probed with a single one."""
    if peer.link is None or peer.refusal_ms:
        return False
    if peer.in_flight + GROUP_ITEMS_MAX > IN_FLIGHT_MAX:  # a whole group might not fit
        return False
    return payload is None or len(payload) <= BATCHED_VALUE_BYTES_MAX
