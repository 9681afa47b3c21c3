"""A lock with a lease, stored as one expiring item of a strong table.

    put(if_absent, ttl) ─▶ touch(if_version, ttl) … ─▶ delete(if_version)

Programs that make these calls themselves share locks with this class. Waiters queue at a node,
which decides only the order of their attempts (`_requests.contention`).

Invariant: while `is_held` is true, the item has not expired. A node sets the expiry after the
request was sent, so the holder counts the TTL from the sending, on its monotonic clock, less an
allowance for the nodes' clocks (Gray and Cheriton, "Leases", 1989). A forward step of its wall
clock may be a pause of a virtual machine, so it counts too, until a renewal succeeds.

See design/strong-tables.md#expiry-and-locks.
"""

import asyncio
import os
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from math import inf
from types import TracebackType
from typing import Any, Protocol, Self
from weakref import WeakSet

from dynamo.errors import (
    CannotDecode,
    CannotEncode,
    Code,
    DynamoError,
    Failure,
    InvalidRequest,
    Unavailable,
)
from dynamo.operations.backoff import Backoff
from dynamo.toolkit.process.real_time import choose_clock
from dynamo.transactions.errors import PreconditionFailed
from dynamo.util.builtin_types import is_number
from dynamo.util.durations import TTL_MS_MIN
from dynamo_client._cluster.clock import FUTURE_MS
from dynamo_client._cluster.connections import JITTER
from dynamo_client._cluster.system_clocks import read_suspended_s, read_wall_offset_ms
from dynamo_client._requests.arguments import as_flag
from dynamo_client._requests.contention.contender import Contender
from dynamo_client._requests.lock_wait import DefaultWaitMs
from dynamo_client._requests.ttl import KEEP, Ttl, parse_ttl_ms
from dynamo_client._runtime.delayed_start import DELAY_MS, DelayedStarts, open_delayed_starts
from dynamo_client._runtime.exit_guard import guard_exit, watch_block
from dynamo_client.caching.own_writes import invalidate_all
from dynamo_client.codecs import RAW, Codec, decode_value, encode_value
from dynamo_client.errors import LeaseLost as LeaseLost
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.table import Key

RENEWALS_PER_LEASE = 3
"""More than one, so that a lease survives an outage of two thirds of its length."""
CLOCK_DRIFT = 0.01
"""The share by which the holder's clock may run slower than the nodes'."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 10.0, 250.0
"""Bounds of the jittered backoff of a waiter, and of a failed renewal. Raising them slows the
handover of a lock; lowering them costs more reads."""
POLL_MS_MIN, POLL_SHARE = 2.0, 0.125
"""The first waiter in the queue pauses for so long, plus this share of the time that it has polled.
They trade handover against reads in the same way."""
WAKE_CHECK_MS = 1000.0
"""How often a holder checks whether its machine was paused. Raising it lets a block run longer
without its lock after a pause."""

_NOT_ACQUIRED = "it was not acquired; use it in a `with` statement, or call acquire"
_CLOSED = "its connection was closed"
_STEPPED = "the system clock jumped past its lease, so this machine may have been paused"
_REPLACED = "its item expired, or was replaced or deleted; store no data under a lock's key"


class LockHeld(PreconditionFailed):
    """Another holder kept the lock for all of `wait_ms`. `value` is the value of its item."""

    kind = "lock held"

    def __init__(self, key: Key, holder: Any) -> None:
        super().__init__(f"the lock {key!r} is held by {holder!r:.200}; retry, or raise wait_ms")
        self.value = holder


class LockTable(Protocol):
    """The part of `StrongTable` that a lock uses."""

    codec: Codec
    _timeout_ms: float

    def with_codec(self, codec: Codec) -> LockTable:
        """Return the same table with another codec."""

    async def get(self, key: Key, *, sort_key: Key) -> Any:
        """Read an item."""

    async def put(self, key: Key, value: Any, *, if_absent: bool, sort_key: Key, ttl: Ttl) -> int:
        """Write an item and return its version."""

    async def touch(
        self, key: Key, *, ttl: Ttl, if_version: int, sort_key: Key, timeout_ms: float
    ) -> bool:
        """Extend an item's expiry."""

    async def delete(self, key: Key, *, if_version: int, sort_key: Key) -> None:
        """Delete an item."""

    def _contend(self, key: Key, sort_key: Key) -> Contender:
        """Begin a call that may have to queue for an item."""

    def _is_closed(self) -> bool:
        """Return whether the connection was closed. It is safe in any thread."""

    async def _resolve_latest_write(self) -> int:
        """Return the version that this object's latest write made, or 0."""


class Lock:
    """A lock that is held within one `async with`, or from `acquire` to `release`.

    It is renewed in the background. Entering the block raises LockHeld or Unavailable if the lock
    is not acquired within `wait_ms`. If the lock's lease is lost while the block runs, the code in
    the block is cancelled, as by `asyncio.timeout`, and the statement raises LeaseLost.
    """

    def __init__(
        self, table: LockTable, key: Key, sort_key: Key, ttl: Ttl, wait_ms: float, holder: Any
    ) -> None:
        """Raises InvalidRequest."""
        if ttl == KEEP or (ttl_ms := parse_ttl_ms(ttl)) < TTL_MS_MIN:
            raise InvalidRequest(f"a lock's ttl must be a duration of at least 1s, not {ttl!r}")
        self._wait_ms = _parse_wait_ms(wait_ms)
        self._table, self._codec = table.with_codec(RAW), table.codec
        self._key, self._sort_key, self._ttl = key, sort_key, ttl
        self._payload = _encode_holder(table.codec, holder)
        self._lease_ms = ttl_ms * (1 - CLOCK_DRIFT) - FUTURE_MS
        self._slack_ms = self._lease_ms * (1 - 1 / RENEWALS_PER_LEASE)
        """What is left of the lease when a renewal is due."""
        self._is_claiming = self._is_claimed = False
        """Whether `acquire` is running; whether it has taken the lock, until that is released."""
        self._claimant: object = None
        """The task or thread whose `acquire` was the latest to begin."""
        self._refused: WeakSet[Any] = WeakSet()
        """Tasks or threads whose latest `acquire` found this object in use by another one. They
        must not release the lock, as a `finally` clause would. Any other may, for a handover."""
        self._reset()

    def _reset(self) -> None:
        """Set the state of one acquisition."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._token = 0
        self._is_put_unknown = False
        """Whether the latest put may have taken the lock without returning a token."""
        self._renewed_ms = -inf
        """When the latest successful put or touch was sent."""
        self._renewed_unseen_ms = 0.0
        """The result of `_read_unseen_ms` at that time."""
        self._loss: str | None = _NOT_ACQUIRED
        """Why the lock is not held. Once the block has begun, it is never cleared."""
        self._was_acquired = False
        self._contender: Contender | None = None
        self._starts: DelayedStarts | None = None
        self._renewer: asyncio.Task[None] | None = None
        self._has_block_ended: Callable[[], bool] = bool
        self._cleanup: asyncio.Task[LeaseLost | None] | None = None
        self._block: asyncio.Task[Any] | None = None
        self._earlier_cancellations, self._has_cancelled = 0, False

    @property
    def token(self) -> int:
        """The fencing token: the item's version, which is higher for each new holder."""
        if not self._was_acquired:
            raise InvalidRequest(f"the lock {self._key!r} has no token: {_NOT_ACQUIRED}")
        return self._token

    @property
    def is_held(self) -> bool:
        """Whether the lease is still valid. This makes no request; a lost lease stays lost."""
        if self._may_renew() and self._left_ms() <= self._measure_step_ms():
            self._loss = _STEPPED
        return self._loss is None and not self._table._is_closed()

    def check(self) -> None:
        """Raise LeaseLost unless the lock is held."""
        if not self.is_held:
            raise self._build_loss()

    async def acquire(self, blocking: bool = True, *, wait_ms: float | None = None) -> bool:
        """Wait for the lock, and hold it until `release`.

        A lost lease cancels nothing: call `check`.

        `blocking`: False to try only once, and return whether that succeeded.
        `wait_ms`: how long to wait before returning False; by default the `wait_ms` that you passed
          to `lock`. Without either, the call returns only with the lock.

        Raises Unavailable if the wait ends in an outage, or an outage lasts 60 s of an endless one.
        """
        return await self._claim(asyncio.current_task(), blocking, wait_ms, bool)

    async def release(self) -> None:
        """Free a lock that `acquire` took. Raises LeaseLost if the lease had ended before."""
        await self._unclaim(asyncio.current_task())

    async def _unclaim(self, caller: object) -> None:
        if caller in self._refused:
            raise InvalidRequest(
                f"this caller's acquire of the lock {self._key!r} failed, so it cannot release it; "
                "call `lock` for each holder"
            )
        if not self._is_claimed:
            raise InvalidRequest(f"the lock {self._key!r} was not taken with this object's acquire")
        try:
            lost = await self._release()
        except asyncio.CancelledError:
            self._start_undo()
            raise
        finally:
            self._is_claimed = False
        report_loss(lost, None)

    async def locked(self) -> bool:
        """Return whether anyone holds the lock. This reads its item."""
        return bool(await self._table.get(self._key, sort_key=self._sort_key))

    async def __aenter__(self) -> Self:
        has_block_ended, stack = watch_block(self)
        try:
            await self._acquire(has_block_ended)
            if stack is not None:
                stack.callback(self._abandon)
            if (task := asyncio.current_task()) is not None:
                self._block, self._earlier_cancellations = task, task.cancelling()
        except DynamoError:
            raise
        except BaseException:  # an interrupt may arrive just after the lock was taken
            self._abandon()
            raise
        return self

    @guard_exit
    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        block, self._block = self._block, None
        is_own = False
        if block is not None and self._has_cancelled:
            is_own = block.uncancel() <= self._earlier_cancellations
        lost = await self._release()
        report_loss(lost, None if is_own and kind is asyncio.CancelledError else error)

    async def _claim(
        self,
        caller: object,
        blocking: bool,
        wait_ms: float | None,
        has_ended: Callable[[], bool],
        is_blocking: bool = False,
    ) -> bool:
        if not as_flag("blocking", blocking) and wait_ms is not None:
            raise InvalidRequest("pass blocking=False or wait_ms, not both")
        wait_ms = _parse_wait_ms(self._wait_ms if wait_ms is None else wait_ms) if blocking else 0
        if self._is_in_use():
            if caller is not None and caller is not self._claimant:
                self._refused.add(caller)
            raise InvalidRequest(
                f"this object holds or awaits the lock {self._key!r}; call `lock` for each holder"
            )
        try:
            self._is_claiming = True
            self._claimant = caller
            self._refused.discard(caller)
            await self._end_tasks()
            self._reset()
            await self._acquire(has_ended, is_blocking, wait_ms)
            self._is_claimed = True
        except LockHeld:
            return False
        finally:
            self._is_claiming = False
        return True

    def _is_in_use(self) -> bool:
        return self._is_claiming or self._is_claimed or self._contender is not None

    async def _end_tasks(self) -> None:
        """Wait until nothing of the previous acquisition can touch the next one's state."""
        if self._starts is not None:
            self._starts.discard(self._start_renewer)
        if tasks := [task for task in (self._renewer, self._cleanup) if task and not task.done()]:
            await asyncio.wait(tasks)

    async def _acquire(
        self,
        has_block_ended: Callable[[], bool],
        is_blocking: bool = False,
        wait_ms: float | None = None,
    ) -> None:
        if self._loop is not None:
            raise InvalidRequest("this lock was used already; call `lock` for each `with`")
        self._has_block_ended = has_block_ended
        self._loop = loop = asyncio.get_running_loop()
        self._contender = self._table._contend(self._key, self._sort_key)
        try:
            await self._wait_and_take(
                self._contender,
                self._wait_ms if wait_ms is None else wait_ms,
                is_endless=isinstance(wait_ms, DefaultWaitMs),
            )
        except DynamoError, asyncio.CancelledError:
            await self._undo()
            raise
        invalidate_all()  # the previous holder may have written to any table
        self._loss, self._was_acquired = None, True
        if is_blocking and self._left_ms() - self._slack_ms > DELAY_MS:
            self._starts = open_delayed_starts(loop)
            self._starts.add(self._start_renewer)
        else:
            self._start_renewer(True)

    def _start_renewer(self, is_open: bool) -> None:
        if not is_open:
            self._lose(_CLOSED)
        elif self._loss is None:
            self._renewer = asyncio.create_task(self._keep_renewing(), name="dynamo-lock")

    async def _wait_and_take(
        self, contender: Contender, wait_ms: float, *, is_endless: bool
    ) -> None:
        """Only the first waiter in the queue polls. Without a queue, all do.

        An endless wait keeps its place in the queue, and `wait_ms` limits only an outage.
        """
        is_contended, polling_since_ms = False, self._now_ms()
        deadline_ms, backoff = polling_since_ms + wait_ms, Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
        if is_endless:
            deadline_ms = inf
        if contender.should_queue:
            await contender.wait_for_turn(inf if is_endless else wait_ms)
            polling_since_ms = self._now_ms()
        while True:
            try:
                return await self._attempt(is_contended)
            except (LockHeld, Unavailable) as error:
                is_held = isinstance(error, LockHeld)
                if is_endless:
                    deadline_ms = inf if is_held else min(deadline_ms, self._now_ms() + wait_ms)
                if (left_ms := deadline_ms - self._now_ms()) <= 0:
                    raise
            if is_held:
                is_contended = True
                contender.note_conflict()
            if is_held and contender.has_turn:
                pause_ms = POLL_MS_MIN + POLL_SHARE * (self._now_ms() - polling_since_ms)
                pause_ms = min(pause_ms, PAUSE_MS_MAX)
                contender.extend_turn(pause_ms)
            elif is_held and await contender.wait_for_turn(left_ms):
                # A turn usually ends because its client has released the lock.
                is_contended, polling_since_ms = not contender.has_waited, self._now_ms()
                continue
            else:
                pause_ms = 1000 * backoff.draw_s(JITTER)
            await asyncio.sleep(min(pause_ms, deadline_ms - self._now_ms()) / 1000)

    def _pass_turn(self) -> None:
        contender, self._contender = self._contender, None
        if contender is not None:
            contender.finish()

    async def _attempt(self, is_contended: bool) -> None:
        """Take the lock, and renew it if that took long. Raises LockHeld or Unavailable."""
        await self._resolve_put()
        if not self._token:
            await self._put(is_contended)
        if self._left_ms() >= self._lease_ms / 2:
            return
        if not await self._renew(self._lease_ms / 2):
            self._token = 0
            await self._put(is_contended)
        if self._left_ms() <= 0:
            reason = "the lock's lease ended before it was confirmed; raise ttl"
            raise Failure(Code.DEADLINE_EXCEEDED, reason).error()

    async def _put(self, is_contended: bool) -> None:
        table, key, sort_key = self._table, self._key, self._sort_key
        # A waiter reads first, because its failed writes would compete with the holder's renewals.
        if is_contended and (item := await table.get(key, sort_key=sort_key)):
            raise LockHeld(key, self._decode_holder(item.value))
        sent = self._now_ms(), _read_unseen_ms()
        self._is_put_unknown = True
        try:
            self._token = await table.put(
                key, self._payload, if_absent=True, sort_key=sort_key, ttl=self._ttl
            )
        except DynamoError as error:
            self._is_put_unknown = isinstance(error, OutcomeUnknown)
            if isinstance(error, PreconditionFailed):
                raise LockHeld(key, self._decode_holder(error.value)) from None
            raise
        self._is_put_unknown = False
        self._renewed_ms, self._renewed_unseen_ms = sent

    async def _resolve_put(self) -> None:
        """Adopt a put whose response was lost, or make sure that it is never applied."""
        if self._is_put_unknown:
            self._token = await self._table._resolve_latest_write()
            self._is_put_unknown, self._renewed_ms = False, -inf

    async def _undo(self) -> None:
        """Release the lock, wherever an acquisition or a release has stopped."""
        self._lose("it was released")
        if self._renewer is not None:
            self._renewer.cancel()
        self._pass_turn()
        with suppress(DynamoError):  # the item then expires
            await self._resolve_put()
            await self._delete()

    def _start_undo(self) -> None:
        self._is_claimed = False
        self._block, self._cleanup = None, asyncio.create_task(self._undo(), name="dynamo-lock")

    async def _renew(self, timeout_ms: float) -> bool:
        """Return False if the item has another version. Raises DynamoError."""
        sent = self._now_ms(), _read_unseen_ms()
        timeout_ms = min(timeout_ms, self._table._timeout_ms)
        try:
            await self._table.touch(
                self._key,
                ttl=self._ttl,
                if_version=self._token,
                sort_key=self._sort_key,
                timeout_ms=max(timeout_ms, 1),
            )
        except PreconditionFailed:
            return False
        self._renewed_ms, self._renewed_unseen_ms = sent
        return True

    async def _keep_renewing(self) -> None:
        backoff = Backoff(PAUSE_MS_MIN, PAUSE_MS_MAX)
        try:
            await self._wait_for_renewal()
            while self._may_renew():
                try:
                    if not await self._renew(self._left_ms()):
                        self._lose(_REPLACED)
                        return
                except Unavailable:
                    if not self.is_held:
                        return
                    await asyncio.sleep(min(backoff.draw_s(JITTER), self._left_ms() / 1000))
                else:
                    backoff.reset()
                    await self._wait_for_renewal()
        except DynamoError as error:
            self._lose(f"renewing it failed: {error}")
        finally:
            self._lose(_CLOSED)
            if self._block is not None:
                self._has_cancelled = self._block.cancel()

    async def _wait_for_renewal(self) -> None:
        slack_ms = self._slack_ms
        while (due_ms := self._left_ms() - self._measure_step_ms() - slack_ms) > WAKE_CHECK_MS:
            await asyncio.sleep(WAKE_CHECK_MS / 1000)
            if self._has_block_ended():
                self._abandon()
        await asyncio.sleep(due_ms / 1000)
        if self._has_block_ended():
            self._abandon()

    def _abandon(self) -> None:
        """Release the lock in the background, because an interrupt kept its block from that."""

        async def release() -> LeaseLost | None:
            with suppress(DynamoError):  # the item then expires
                return await self._end_lease()
            return None

        if self._loss is None and self._cleanup is None:
            self._block = None
            self._cleanup = asyncio.create_task(release(), name="dynamo-lock")

    def _may_renew(self) -> bool:
        if self._loss is None and self._left_ms() <= 0:
            self._loss = "it could not be renewed in time; raise ttl to outlast longer outages"
        return self._loss is None

    def _measure_step_ms(self) -> float:
        """Return how far the wall clock was stepped forward since the latest renewal."""
        step_ms = _read_unseen_ms() - self._renewed_unseen_ms
        return step_ms if step_ms > FUTURE_MS else 0.0

    async def _release(self) -> LeaseLost | None:
        """Stop renewing and delete the item. Return the error if the lease ended before."""
        if self._cleanup is not None:  # the renewer may notice an explicit exit before it gets here
            return await asyncio.shield(self._cleanup)
        return await self._end_lease()

    async def _end_lease(self) -> LeaseLost | None:
        if not self._was_acquired:
            return None
        lost = None if self._may_renew() else self._build_loss()
        is_certain = self._left_ms() > self._measure_step_ms()  # otherwise the delete decides
        self._lose("it was released")
        try:
            await self._delete()
        except PreconditionFailed:
            if lost is None and self._left_ms() > 0:  # so it did not just expire meanwhile
                self._loss = _REPLACED
                lost = self._build_loss()
        except Unavailable:  # the item expires
            if lost is None and not is_certain:
                self._loss = _STEPPED
                lost = self._build_loss()
        except DynamoError:
            if lost is None:
                raise
        finally:
            self._pass_turn()
            if self._renewer is not None:  # a blocked caller must not wake a task
                self._renewer.get_loop().call_soon(self._renewer.cancel)
            elif self._starts is not None:
                self._starts.discard(self._start_renewer)
        return lost

    async def _delete(self) -> None:
        if self._token:
            await self._table.delete(self._key, if_version=self._token, sort_key=self._sort_key)

    def _lose(self, reason: str) -> None:
        self._loss = self._loss or reason

    def _build_loss(self) -> LeaseLost:
        return LeaseLost(f"the lock {self._key!r} is not held: {self._loss or _CLOSED}")

    def _decode_holder(self, payload: bytes | None) -> Any:
        try:
            return None if payload is None else decode_value(self._codec, payload)
        except CannotDecode:
            return payload

    def _left_ms(self) -> float:
        return self._renewed_ms + self._lease_ms - self._now_ms()

    def _now_ms(self) -> float:
        assert self._loop is not None, "the lock was entered"
        return (choose_clock(self._loop.time)() + read_suspended_s()) * 1000


def report_loss(lost: LeaseLost | None, error: BaseException | None) -> None:
    """Raise `lost` at the end of a block, or note it on the block's own error."""
    if lost is None or isinstance(error, LeaseLost):
        return
    if error is None:
        raise lost
    error.add_note(str(lost))


def _parse_wait_ms(wait_ms: float) -> float:
    if not is_number(wait_ms) or not wait_ms >= 0:
        raise InvalidRequest(f"wait_ms must be a number of at least 0, not {wait_ms!r}")
    return wait_ms if wait_ms <= sys.float_info.max else inf


def _read_unseen_ms() -> float:
    """Return a number that grows with steps of the wall clock, but not with known sleep."""
    return read_wall_offset_ms() - read_suspended_s() * 1000


def _encode_holder(codec: Codec, holder: Any) -> bytes:
    if holder is not None:
        return encode_value(codec, holder)
    name = f"{socket.gethostname()}:{os.getpid()}"
    try:
        return encode_value(codec, name.encode() if codec is RAW else name)
    except CannotEncode:
        raise CannotEncode(
            f"{codec.name} cannot write a lock's default holder, which is a str; pass holder="
        ) from None
