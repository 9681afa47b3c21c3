"""The blocking interface to `dynamo_client.locks`."""

import os
from contextlib import suppress
from threading import current_thread
from types import TracebackType
from typing import Self

from dynamo.errors import DynamoError
from dynamo_client import locks
from dynamo_client._runtime.exit_guard import guard_exit, watch_block, watch_explicit_exit
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.errors import Closed


class Lock:
    """A lock that is held within one `with`, or from `acquire` to `release`.

    The client's thread renews it. A lost lease cannot interrupt your code: call `check`. Leaving
    the block, or `release`, raises LeaseLost.
    """

    def __init__(self, caller: LoopThread, lock: locks.Lock) -> None:
        self._caller, self._lock, self._pid = caller, lock, os.getpid()

    @property
    def token(self) -> int:
        """The fencing token: the item's version, which is higher for each new holder."""
        return self._lock.token

    @property
    def is_held(self) -> bool:
        """Whether the lease is still valid. It is false in a forked child."""
        return self._pid == os.getpid() and self._lock.is_held

    def check(self) -> None:
        """Raise LeaseLost unless the lock is held."""
        if self._pid != os.getpid():
            raise locks.LeaseLost("the lock is held by the parent process; take one here")
        self._lock.check()

    def acquire(self, blocking: bool = True, *, wait_ms: float | None = None) -> bool:
        """Wait for the lock, and hold it until `release`.

        `blocking`: False to try only once, and return whether that succeeded.
        `wait_ms`: how long to wait before returning False; by default the `wait_ms` that you passed
          to `lock`. Without either, the call returns only with the lock.

        Raises Unavailable if the wait ends in an outage, or an outage lasts 60 s of an endless one.
        """
        thread = current_thread()
        try:
            # The function keeps the connection open for a lock that is held without a reference.
            return self._caller.call(
                lambda: self._lock._claim(
                    thread, blocking, wait_ms, lambda: not self, is_blocking=True
                )
            )
        except DynamoError:
            raise
        except BaseException:  # an interrupt may arrive just after the lock was taken
            self._undo()
            raise

    def release(self) -> None:
        """Free a lock that `acquire` took. Raises LeaseLost if the lease had ended before."""
        thread = current_thread()
        try:
            self._caller.call(lambda: self._lock._unclaim(thread))
        except DynamoError:
            raise
        except BaseException:
            self._undo()
            raise

    def locked(self) -> bool:
        """Return whether anyone holds the lock. This reads its item."""
        return self._caller.call(self._lock.locked)

    def __enter__(self) -> Self:
        has_ended, stack = watch_block(self)
        # This also keeps the connection open for a lock that the program holds without a reference.
        was_exited = watch_explicit_exit(self) if has_ended is bool else bool
        try:
            self._caller.call(
                lambda: self._lock._acquire(lambda: has_ended() or was_exited(), is_blocking=True)
            )
            if stack is not None:
                stack.callback(self._caller.schedule, self._lock._abandon)
        except DynamoError:
            raise
        except BaseException:  # an interrupt may arrive just after the lock was taken
            self._undo()
            raise
        return self

    @guard_exit
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._pid != os.getpid():
            return
        try:
            lost = self._caller.call(self._lock._release)
        except Closed:
            self._lock._lose("its connection was closed")
            lost = self._lock._build_loss()
        except BaseException:
            self._undo()
            raise
        locks.report_loss(lost, error)

    def _undo(self) -> None:
        """Release the lock before an interrupt propagates, because it may close the client."""
        self._caller.schedule(self._lock._start_undo)
        with suppress(Closed):
            self._caller.wait(self._lock._release)
