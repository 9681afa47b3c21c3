"""Retry requests of the node's own API after a ring change, a lost owner or an overload.

`dynamo.operations.refusals` has the policy. Retries keep the operation id, so a write is applied
once. If any attempt may have been applied, a final failure reports the outcome as unknown.
"""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any

from dynamo.messages.batch import BatchGet, BatchPut, BatchResponse
from dynamo.messages.kv import Failed, failure_of
from dynamo.messages.stream import Watch
from dynamo.operations.overload import OverloadBackoff
from dynamo.operations.refusals import find_rule, is_transient_overload
from dynamo.operations.retries import keep_open, mark_retry
from dynamo_node.api.node_api import Request, Response

RETRY_MS = 20
"""The pause after a ring change, or after the owner of a forwarded request was lost."""

SendRequest = Callable[[Request, int], Awaitable[Response]]
"""(message, deadline_ms) -> the node's response."""

_jitter_seeds = count()


async def send_with_retries(send_once: SendRequest, message: Request, deadline_ms: int) -> Response:
    """Return the node's response, retrying for up to `deadline_ms`."""
    retries = _Retries(send_once, deadline_ms)
    response = await retries.send(message)
    if isinstance(message, BatchPut | BatchGet) and isinstance(response, BatchResponse):
        return await retries.complete_batch(message, response)
    return response


class _Retries:
    """The deadline and backoff of one request."""

    def __init__(self, send_once: SendRequest, deadline_ms: int) -> None:
        self._send_once = send_once
        self._now_s = asyncio.get_running_loop().time
        self._until_s = self._now_s() + deadline_ms / 1000
        self._backoff = OverloadBackoff(next(_jitter_seeds))

    async def send(self, message: Request) -> Response:
        """Send the message until it succeeds, fails permanently or runs out of time."""
        is_open = False
        while True:
            answer = await self._send_once(message, max(self._left_ms(), 1))
            response: Response = keep_open(answer, is_open)
            if not isinstance(response, Failed) or not _is_retried(response):
                return response
            # Watches hold their slots indefinitely, so waiting for one is pointless.
            is_final = isinstance(message, Watch) and is_transient_overload(failure_of(response))
            if is_final or not await self._back_off(response):
                return response
            is_open = response.unknown
            message = mark_retry(message, is_open)

    async def complete_batch(
        self, batch: BatchPut | BatchGet, done: BatchResponse
    ) -> BatchResponse:
        """Send the items whose failure is transient again, as a smaller batch."""
        results: list[Any] = list(done.answers)
        while True:
            pending = [index for index, result in enumerate(results) if _is_retried(result)]
            if not pending or not await self._back_off(results[pending[0]]):
                return done._replace(answers=tuple(results))
            if isinstance(batch, BatchGet):
                response = await self.send(
                    batch._replace(items=tuple(batch.items[at] for at in pending))
                )
            else:
                writes = tuple(mark_retry(batch.writes[at], results[at].unknown) for at in pending)
                response = await self.send(batch._replace(writes=writes))
            latest = (
                response.answers
                if isinstance(response, BatchResponse)
                else [response] * len(pending)
            )
            for index, result in zip(pending, latest, strict=True):
                results[index] = keep_open(result, results[index].unknown)

    async def _back_off(self, response: Failed) -> bool:
        """Sleep before a retry; return False at once if none fits before the deadline."""
        left_ms = self._left_ms()
        if is_transient_overload(failure_of(response)):
            pause_ms = self._backoff.next_pause_ms(response.retry_after_ms, left_ms)
        else:
            pause_ms = RETRY_MS if left_ms > RETRY_MS else None
        if pause_ms is None:
            return False
        await asyncio.sleep(pause_ms / 1000)
        return True

    def _left_ms(self) -> int:
        return int((self._until_s - self._now_s()) * 1000)


def _is_retried(response: object) -> bool:
    return isinstance(response, Failed) and find_rule(failure_of(response)).node_retries
