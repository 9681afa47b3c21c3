"""The client's put (Dynamo paper, sections 4.1 and 4.5). A delete is a put without a value.

The client hashes the key, and sends the value and its context to the first available owner. That
node coordinates the write, and responds once W replicas have it. An operation id lets the replicas
recognize a second copy, so `coordinated` can resend the put to another owner. `put_retries` has the
rare cases in which a put starts again.
"""

from collections.abc import Coroutine
from typing import Any

from dynamo.errors import Failure, Overloaded
from dynamo.messages.ttl import FOREVER_MS, KEEP_MS
from dynamo.model.types import OperationId
from dynamo.records.expiry_times import NEVER
from dynamo_client._cluster.admission import SHED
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
        deadline_ms = time_limit.deadline_ms or self.deadline_ms(time_limit.timeout_ms)
        if (
            self._calls.early_rejections
            and previous is None
            and self._calls.sheds_early(deadline_ms)
        ):
            raise Overloaded(SHED)
        place = self.place(handle.table, key, sort_key, handle.strict)
        payload = None if value is REMOVED else encode_value(handle.codec, value)
        self.check(place, payload)
        put = PutAttempt(
            payload=payload,
            deadline_ms=deadline_ms,
            context=None if context is None else as_context(context),
            ttl_ms=0 if handle.ttl is None else _encode_ttl(handle.ttl),
            w=0 if w is None else as_quorum("W", w, place.table),
        )
        if previous is not None:
            operation, is_open = previous
            return self._send(handle, place, put._replace(operation=operation, is_open=is_open))
        if self._bulk.running:
            self._bulk.note_other_request()
        return self._send(handle, place, put)

    async def _send(self, handle: TableHandle, place: ItemLocation, put: PutAttempt) -> bytes:
        """Send the put to a coordinator, and again for as long as `plan_retry` asks for it."""
        calls = self._calls
        clock = self._clock
        item = place.table.id, place.key, place.sort_key
        w = put.w or place.table.w
        if clock.may_have_paused(now_ms := calls.now_ms()):
            await self.router.wait_for_clock(put.deadline_ms)
            now_ms = calls.now_ms()
        try:
            while True:  # usually once
                if clock.items_ahead and put.operation is None:
                    put = order_after_future(self.router, place, put)
                operation = put.operation or clock.operation(now_ms, put.ahead_ms, item)
                # A write that cannot be repeated keeps half of its time for polling the outcome.
                until_ms = (now_ms + put.deadline_ms) / 2 if handle.once else put.deadline_ms
                body = (*item, put.context, put.payload, operation, put.w, place.strict)
                trailer = (put.ttl_ms,)
                response = self.first_round.write(
                    put.kind, body, trailer, place, now_ms, until_ms, w, handle.once, put.is_open
                )
                if isinstance(response, CoordinatedCall):
                    response = await calls.join(response)
                if type(response) is not Failure:
                    clock.wrote(item, response.stamp, calls.now_ms())
                    if handle.on_written is not None:
                        handle.on_written(response.expires_ms)
                    if not clock.items_ahead:
                        break
                retry = await plan_retry(self, place, put, operation, response, handle)
                if retry is None:
                    break
                put = retry
                now_ms = calls.now_ms()
        finally:
            if CACHED_SINCE_S:
                record_write(place.table.name, place.key, place.sort_key, put.w)
        return b"" if type(response) is Failure else response.context


def _encode_ttl(ttl: object) -> int:
    if not isinstance(ttl, ExpiresAt):
        return parse_ttl_ms(ttl)
    return FOREVER_MS if ttl.expiry_ms == NEVER else KEEP_MS - ttl.expiry_ms
