"""The client's put (Dynamo paper, sections 4.1 and 4.5). A delete is a put without a value.

The client hashes the key, and sends the value and its context to the first available owner. That
node coordinates the write, and responds once W replicas have it. An operation id lets the replicas
recognize a second copy, so `coordinated` can resend the put to another owner. `put_retries` has the
rare cases in which a put starts again.
"""

from collections.abc import Coroutine
from typing import Any

from dynamo.errors import Failure, Overloaded
from dynamo.messages.kv import PUT
from dynamo.messages.ttl import FOREVER_MS, KEEP_MS
from dynamo.model.types import OperationId
from dynamo.records.expiry_times import NEVER
from dynamo.util.tuples import new_tuple
from dynamo_client._cluster.calls import SHED
from dynamo_client._requests.arguments import as_context, as_quorum
from dynamo_client._requests.base import Requests
from dynamo_client._requests.coordinated import CoordinatedCall
from dynamo_client._requests.handles import REMOVED, ItemLocation, TableHandle, TimeLimit
from dynamo_client._requests.put_retries import PutAttempt, order_after_future, plan_retry
from dynamo_client._requests.ttl import ExpiresAt, parse_ttl_ms
from dynamo_client.caching.own_writes import CACHED_SINCE_S, record_write
from dynamo_client.codecs import encode_value


class Puts(Requests):
    def put(
        self,
        handle: TableHandle,
        key: object,
        sort_key: object,
        value: object,
        context: object,
        w: object,
        time_limit: TimeLimit,
        previous: tuple[OperationId, bool] | None = None,
    ) -> Coroutine[Any, Any, bytes]:
        """Write or delete (`REMOVED`) an item and return its new context. Raises DynamoError.

        The context is empty if the response was lost and only the outcome could be recovered.
        `previous` is the operation id of an attempt in a batch, and whether it may have applied.
        """
        calls, place = self._calls, self.place(handle.table, key, sort_key, handle.strict)
        payload = None if value is REMOVED else encode_value(handle.codec, value)
        deadline_ms = time_limit.deadline_ms or self.deadline_ms(time_limit.timeout_ms)
        self.check(place, payload)
        covered = None if context is None else as_context(context)
        ttl_ms = 0 if handle.ttl is None else _encode_ttl(handle.ttl)
        wire_w = 0 if w is None else as_quorum("W", w, place.table)
        if self._bulk.running and previous is None:
            self._bulk.note_other_request()
        if calls.early_rejections and previous is None and calls.sheds_early(deadline_ms):
            raise Overloaded(SHED)
        operation, is_open = previous or (None, False)
        fields = payload, covered, wire_w, ttl_ms, deadline_ms, operation, is_open, 0, False
        return self._send(handle, place, new_tuple(PutAttempt, fields))

    async def _send(self, handle: TableHandle, place: ItemLocation, put: PutAttempt) -> bytes:
        """Send the put to a coordinator, and again for as long as `plan_retry` asks for it."""
        calls, clock, once = self._calls, self._clock, handle.once
        table, key, sort_key, _, strict = place
        item = table.id, key, sort_key
        if clock.may_have_paused(now_ms := calls.now_ms()):
            await self.router.wait_for_clock(put.deadline_ms)
            now_ms = calls.now_ms()
        try:
            while True:  # usually once
                if clock.items_ahead and put.operation is None:
                    put = order_after_future(self.router, place, put)
                payload, covered, w, ttl_ms, until_ms, operation, is_open, ahead_ms, _ = put
                operation = operation or clock.operation(now_ms, ahead_ms, item)
                if once:  # reserve half of the time for polling the outcome
                    until_ms = (now_ms + until_ms) / 2
                body = (*item, covered, payload, operation, w, strict)
                response = self.first_round.write(
                    PUT, body, (ttl_ms,), place, now_ms, until_ms, w or table.w, once, is_open
                )
                if type(response) is CoordinatedCall:
                    response = await calls.join(response)
                if type(response) is not Failure:
                    clock.wrote(item, response.stamp, calls.now_ms())
                    if handle.on_written is not None:
                        handle.on_written(response.expires_ms)
                    if not clock.items_ahead:
                        break
                retry = await plan_retry(self, place, put, operation, response, once)
                if retry is None:
                    break
                put, now_ms = retry, calls.now_ms()
        finally:
            if CACHED_SINCE_S:
                record_write(table.name, key, sort_key, put.w)
        return b"" if type(response) is Failure else response.context


def _encode_ttl(ttl: object) -> int:
    if not isinstance(ttl, ExpiresAt):
        return parse_ttl_ms(ttl)
    return FOREVER_MS if ttl.expiry_ms == NEVER else KEEP_MS - ttl.expiry_ms
