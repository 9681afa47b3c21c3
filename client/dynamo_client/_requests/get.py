"""The client's get (Dynamo paper, sections 4.5 and 6.4).

The client hashes the key, asks R of its owners and merges their records into the siblings and a
context. `quorum_read` exchanges the messages, `read_results` merges and decodes, and
`get_fallbacks` has the reads that go through a coordinator or to all owners.
"""

from functools import partial
from typing import Any

from dynamo.coordination.reads.quorum_read import QuorumRead
from dynamo.errors import Code, Overloaded
from dynamo.model.keys import item_key
from dynamo_client._cluster.admission import SHED
from dynamo_client._cluster.router import Router
from dynamo_client._requests.arguments import as_flag, as_quorum
from dynamo_client._requests.base import Requests
from dynamo_client._requests.coalescer import Coalescer
from dynamo_client._requests.first_round import NOT_SENT, FirstRound
from dynamo_client._requests.get_fallbacks import get_from_all_owners, get_from_coordinator
from dynamo_client._requests.grouped_read import join_read_group
from dynamo_client._requests.handles import ItemLocation, Reads, TableHandle, TimeLimit
from dynamo_client._requests.local_reads import DECLINED, create_local_reads
from dynamo_client._requests.quorum_read import ReplicaRead
from dynamo_client._requests.read_results import resolve_read, resolve_record
from dynamo_client.item import Item


class Gets(Requests):
    def __init__(self, router: Router, first_round: FirstRound, reads: Reads) -> None:
        super().__init__(router, first_round)
        self._uses_server = reads == "server"
        self._coalescer = Coalescer(router.calls)
        self.local_reads = None if reads == "server" else create_local_reads(router)

    async def get(
        self, handle: TableHandle, key: object, sort_key: object, r: object, time_limit: TimeLimit
    ) -> Item:
        """Read an item from R replicas. Raises DynamoError."""
        calls = self._calls
        deadline_ms = time_limit.deadline_ms or self.deadline_ms(time_limit.timeout_ms)
        if calls.early_rejections and calls.sheds_early(deadline_ms):
            raise Overloaded(SHED)
        if self._bulk.running:
            self._bulk.note_other_request()
        if (self._uses_server and not handle.direct) or handle.blocking_repair is not False:
            # Clients never write records, so a blocking repair needs a coordinator.
            repair = as_flag("blocking_repair", handle.blocking_repair)
            place = self.place(handle.table, key, sort_key, handle.strict)
            return await get_from_coordinator(self, place, handle, r, deadline_ms, repair)
        if self._clock.may_have_paused(calls.now_ms()):
            await self.router.wait_for_clock(deadline_ms)
        if self.local_reads is not None:
            item = self.get_locally(handle, key, sort_key, r)
            if item is not None:
                await calls.pass_turn()
                return item
        if calls.is_caller_blocked:
            found = self.get_blocking(handle, 0.0, key, sort_key, r, deadline_ms)
            if found is not None:
                return found if type(found) is Item else await found()
        place = self.place(handle.table, key, sort_key, handle.strict)
        table = place.table
        quorum = table.r if r is None else as_quorum("R", r, table)
        stored_key = item_key(place.partition, table.id, place.key, place.sort_key)
        shared = join_read_group(
            self._coalescer, self.router, table, place.partition, stored_key, quorum, deadline_ms
        )
        if shared is None:
            calls.hedging.budget.earn()
            read = ReplicaRead(self.router, stored_key, place.partition, table, quorum, deadline_ms)
            response = await calls.run(read, calls.now_ms())
        else:
            response = await shared
        if response is None or type(response) is bytes:
            return resolve_record(self.router, table, handle.codec, stored_key, response)
        if type(response) is QuorumRead:
            return resolve_read(self.router, place, handle.codec, stored_key, response)
        return await self._recover(handle, place, r, deadline_ms, response)

    def get_blocking(
        self,
        handle: TableHandle,
        timeout_ms: float,
        key: object,
        sort_key: object,
        r: object,
        deadline_ms: float = 0.0,
    ) -> Any:
        """Run a blocked caller's first round. It needs no coroutine; see `Dispatcher.try_round`.

        Return the item, a `partial` whose coroutine awaits it, or None if nothing was sent.
        """
        now_ms = self._calls.now_ms()
        if self._clock.may_have_paused(now_ms):
            return None
        place = self.place(handle.table, key, sort_key, handle.strict)
        table = place.table
        quorum = table.r if r is None else as_quorum("R", r, table)
        stored = item_key(place.partition, table.id, place.key, place.sort_key)
        deadline_ms = deadline_ms or now_ms + timeout_ms
        sent = self.first_round.read(stored, place.partition, table, quorum, now_ms, deadline_ms)
        if type(sent) is bytes or sent is None:
            return resolve_record(self.router, table, handle.codec, stored, sent)
        return None if sent is NOT_SENT else partial(self._join, handle, place, r, sent)

    def get_locally(
        self, handle: TableHandle, key: object, sort_key: object, r: object = None
    ) -> Item | None:
        """Read an embedded store, in any thread. Return None if the get needs a message."""
        assert self.local_reads is not None, "the store is embedded"
        epoch = self.router.view.ring.epoch  # first, so that it is no newer than the table
        place = self.place(handle.table, key, sort_key)
        if r is not None:
            as_quorum("R", r, place.table)
        stored_key = item_key(place.partition, place.table.id, place.key, place.sort_key)
        record = self.local_reads.read(stored_key, epoch, False)
        if record is DECLINED:
            return None
        return resolve_record(self.router, place.table, handle.codec, stored_key, record)

    async def _join(
        self, handle: TableHandle, place: ItemLocation, r: object, read: ReplicaRead
    ) -> Item:
        response = await self._calls.join(read)
        if type(response) is QuorumRead:
            return resolve_read(self.router, place, handle.codec, read.key, response)
        return await self._recover(handle, place, r, read.deadline_ms, response)

    async def _recover(
        self, handle: TableHandle, place: ItemLocation, r: object, deadline_ms: float, failure: Any
    ) -> Item:
        if failure.code is Code.WRONG_RING:
            # The ring or the region changed during the read; repeat it there.
            return await self.get(handle, place.key, place.sort_key, r, TimeLimit(0.0, deadline_ms))
        if failure.code is not Code.QUORUM_NOT_REACHED or not self.router.may_reach_any():
            raise failure.error()
        item = await get_from_all_owners(self, handle, place, r, deadline_ms)
        if item is None:  # this client cannot reach R owners; perhaps a node can
            return await get_from_coordinator(self, place, handle, r, deadline_ms)
        return item
