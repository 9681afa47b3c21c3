"""An event loop that a blocked caller can borrow from its thread (decision 088).

Invariant: only the holder of one lock touches the loop, its sockets and the client's state. The
loop's thread holds it except while it sleeps with no request in flight.

    idle connection   the caller sends, polls the sockets and handles the responses itself
    anything else     the loop's thread steps the request, in one batch with other threads'

A borrower runs only its own request, and hands it over when a timer is due, a link fails or another
thread needs the loop. A signal handler can raise anywhere in a borrower, so an unexpected exception
resets the request state and the links. No other request is in flight at that point.
"""

import asyncio
import os
import select
import selectors
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from ssl import SSLError
from time import monotonic
from typing import Any, TypeVar

from dynamo.wire import Link
from dynamo_client._cluster.router import Router
from dynamo_client._runtime.blocking_request import BlockingRequest
from dynamo_client._runtime.event_loop import (
    BackgroundLoop,
    Events,
    SelectorProxy,
    find_green_selector_module,
)
from dynamo_client.errors import Closed

T = TypeVar("T")

BORROW_MS_MAX = 50.0
"""The longest that a caller keeps the loop. Raising it delays keepalives and ring refreshes;
lowering it hands more requests over, at two thread switches each."""

EVENTS_MAX = 16
"""Sockets read per poll; the others are reported again."""

READ_BYTES_MAX = 64 << 10
"""Replaces asyncio's 256 KiB buffer, which glibc maps and unmaps for each read."""


def create_loop() -> BackgroundLoop:
    """Return a loop that can be borrowed, if the platform has epoll and threads are not patched."""
    if find_green_selector_module() is None and hasattr(select, "epoll"):
        return SharedLoop()
    return BackgroundLoop()


class SharedLoop(BackgroundLoop):
    """Serves `run` from any thread. It must be created in the thread that will run it."""

    def __init__(self) -> None:
        self._lock: Any = threading.RLock()
        self._lock.acquire()
        self._sockets = selectors.EpollSelector()
        self._sockets_fd = self._sockets.fileno()
        self._idle_poll = select.epoll()
        """The idle thread sleeps here, so that a borrower can hide the sockets from it."""
        self._idle_poll.register(self._sockets_fd, select.EPOLLIN)
        self._socket_poll = select.epoll.fromfd(os.dup(self._sockets_fd))
        self._readers: dict[int, Callable[[], object] | None] = {}
        """The read callbacks of transports by descriptor, cached until the thread runs again."""
        self.is_held_by_caller: Callable[[], bool] = self._lock._is_owned
        self._router: Router | None = None
        self._own_id, self._main_id = threading.get_ident(), threading.main_thread().ident
        self._has_worker_threads = False

        self._callers: set[BlockingRequest] = set()
        """One request for each thread inside `run`, which also bounds the next three."""
        self._inbox: deque[BlockingRequest] = deque()
        self._active: list[BlockingRequest] = []
        self._waking: set[BlockingRequest] = set()
        """Finished requests whose callers are queueing for the GIL. The inbox waits for them, so
        that their next requests share its frames. A signal handler could hold up the main thread,
        so that one is left out."""

        self._is_stepping = False
        self._flushes: list[Callable[[], object]] = []
        self._has_new_work = False
        """Whether stepping scheduled a callback that the loop's current sleep does not cover."""
        self._is_asleep = self._is_wanted = self._is_polling = self._has_ended = False
        self._borrower: BlockingRequest | None = None
        self._interrupt: BaseException | None = None
        super().__init__(_HookedSelector(self._sockets, self._select))

    def allow_borrowing(self, router: Router) -> None:
        """Name the connection whose requests `run` gets."""
        if not self.get_debug():  # debug mode rejects calls from other threads
            self._router = router

    def note_caller(self) -> None:
        """Record that the calling thread uses this loop. Once a worker has, the main thread stops
        borrowing: a signal handler could wait for the worker while the loop is borrowed."""
        if threading.get_ident() != self._main_id:
            self._has_worker_threads = True

    def is_borrowed_by_caller(self) -> bool:
        """Return whether this is a nested call, from a signal handler, finalizer or codec."""
        return self.is_held_by_caller() and threading.get_ident() != self._own_id

    def run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Return the result of a coroutine that needs no task. An interrupt cancels it."""
        is_main = threading.get_ident() == self._main_id
        if not is_main:
            self._has_worker_threads = True
        request = BlockingRequest(coroutine, is_main=is_main)
        outer_loop = asyncio._get_running_loop()
        try:
            self._callers.add(request)
            is_borrowed = len(self._callers) == 1 and self._try_borrow(request)
            if not (is_borrowed and self._run_borrowed(request, outer_loop)):
                self._hand_over(request)
            self._callers.discard(request)
        except BaseException:
            self._abandon(request, outer_loop)
            raise
        result: T = request.result()
        return result

    # The caller's side

    def _try_borrow(self, request: BlockingRequest) -> bool:
        if self._is_wanted or self._has_new_work:
            return False
        if request.is_main and self._has_worker_threads:
            return False
        return bool(self._lock.acquire(False))

    def _run_borrowed(
        self, request: BlockingRequest, outer_loop: asyncio.AbstractEventLoop | None
    ) -> bool:
        """Advance the request while it needs only responses; return whether it is done."""
        assert self._router is not None, "only an open connection is lent"
        calls = self._router.calls
        self._borrower, self._is_stepping = request, True
        self._idle_poll.modify(self._sockets_fd, 0)
        asyncio._set_running_loop(self)
        calls.suspend_timers()
        until_ms = monotonic() * 1000 + BORROW_MS_MAX
        while True:
            is_done = request.advance()
            if self._flushes:
                self._flush_links()
            if is_done or self._has_new_work:
                break
            if not self._receive(min(calls.next_timer_ms(), until_ms) / 1000 - monotonic()):
                break
        if self._interrupt is not None:
            raise self._interrupt
        calls.resume_timers()
        self._give_back(outer_loop)
        return is_done

    def _receive(self, timeout_s: float) -> bool:
        """Wait for data on the links and handle it; return False if anything else happens."""
        if timeout_s <= 0:
            return False
        self._is_polling = True
        events = self._socket_poll.poll(timeout_s, EVENTS_MAX)
        self._is_polling = False
        for descriptor, mask in events:
            read = self._readers.get(descriptor) or self._find_reader(descriptor)
            if read is None or mask != select.EPOLLIN or self._has_new_work:
                return False
            read()
        return bool(events)

    def _find_reader(self, descriptor: int) -> Callable[[], object] | None:
        key = self._sockets.get_map().get(descriptor)
        read = getattr(key and key.data[0], "_callback", None)
        if isinstance(getattr(read, "__self__", None), asyncio.Transport):
            self._readers[descriptor] = read
        return self._readers.get(descriptor)

    def _give_back(self, outer_loop: asyncio.AbstractEventLoop | None) -> None:
        asyncio._set_running_loop(outer_loop)
        self._idle_poll.modify(self._sockets_fd, select.EPOLLIN)
        if self._has_new_work:
            self._wake_thread()
        self._borrower, self._is_stepping = None, False
        self._lock.release()

    def _hand_over(self, request: BlockingRequest) -> None:
        self._inbox.append(request)
        if self._has_ended:
            self._fail_remaining()
        elif self._is_asleep and not self._waking:
            self._wake_thread()
        request.wait()
        self._waking.discard(request)
        if self._inbox and self._is_asleep and not self._waking:
            self._wake_thread()

    def _wake_thread(self) -> None:
        self._is_asleep = False
        self._write_to_self()  # type: ignore[attr-defined]

    def _abandon(
        self, request: BlockingRequest, outer_loop: asyncio.AbstractEventLoop | None
    ) -> None:
        """Clean up after an exception at any point of `run`."""
        self._callers.discard(request)
        if self.is_held_by_caller():
            assert self._router is not None, "only an open connection is lent"
            self._is_stepping = True
            if not self._is_polling:
                self._router.calls.reset()
                self._router.links.reset()
            self._is_polling, self._interrupt = False, None
            request.fail(Closed("the request was interrupted"))
            self._flush_links()
            self._router.calls.resume_timers()
            self._give_back(outer_loop)
        else:
            with suppress(RuntimeError):  # the loop is closed
                self.call_soon_threadsafe(self._cancel, request)

    # The side of the loop's thread

    def _select(self, timeout_s: float | None) -> Events:
        """Step the requests, then sleep; an idle connection can be borrowed meanwhile."""
        if self._inbox or self._active:
            self._step_requests()
        self._is_asleep = True
        if self._has_new_work or (self._inbox and not self._waking):
            timeout_s = 0
        if timeout_s != 0 and self._is_idle():
            self._readers.clear()
            self._lock.release()
            self._idle_poll.poll(timeout_s, 1)
            self._is_wanted, timeout_s = True, 0
            self._lock.acquire()
            self._is_wanted = False
        self._has_new_work = False
        events = self._sockets.select(timeout_s)
        self._is_asleep = False
        return events

    def _is_idle(self) -> bool:
        if self._router is None or self._active or self._inbox or len(self._callers) > 1:
            return False
        return self._router.calls.failure is None and not self._router.calls.in_flight

    def _step_requests(self) -> None:
        requests, self._active = self._active, []
        while self._inbox and not self._waking:
            requests.append(self._inbox.popleft())
        finished = []
        self._is_stepping = True
        for request in requests:
            if request.is_done:  # cancelled
                continue
            try:
                request.advance()
            except BaseException as error:
                request.fail(error)
            (finished if request.is_done else self._active).append(request)
        self._flush_links()
        self._is_stepping = False
        self._waking.update([request for request in finished if not request.is_main])
        for request in finished:
            request.wake()

    def _cancel(self, request: BlockingRequest) -> None:
        if not request.is_done:
            request.fail(Closed("the request was interrupted"))
        self._waking.discard(request)

    def _fail_remaining(self) -> None:
        with suppress(IndexError):
            while True:
                request = self._inbox.popleft()
                request.fail(Closed("the database was closed"))
                request.wake()

    def _flush_links(self) -> None:
        while self._flushes:
            self._flushes.pop()()

    # asyncio.AbstractEventLoop

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """While requests are stepped, keep links' flushes for `_flush_links`."""
        if self._is_stepping:
            if type(getattr(callback, "__self__", None)) is Link and not args:
                self._flushes.append(callback)
                return None
            self._has_new_work = True
            if self._borrower is not None and args and _is_interrupt(args[0]):
                self._interrupt = args[0]  # a transport caught it, and is closing because of it
        return super().call_soon(callback, *args, context=context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """Note a timer that the current sleep may overshoot."""
        self._has_new_work = self._has_new_work or self._is_stepping
        return super().call_at(when, callback, *args, context=context)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Raise an error that a borrower's transport caught in the borrower, instead of logging."""
        error = context.get("exception")
        if "transport" in context and self.is_borrowed_by_caller() and _is_interrupt(error):
            self._interrupt = error
        else:
            super().call_exception_handler(context)

    async def create_connection(self, *args: Any, **options: Any) -> Any:
        """Connect, with a smaller read buffer."""
        transport, protocol = await super().create_connection(*args, **options)
        transport.max_size = READ_BYTES_MAX  # type: ignore[attr-defined]
        return transport, protocol

    def close(self) -> None:
        """Fail the requests that are left. The lock stays held, so nothing is borrowed again."""
        self._inbox.extend(self._active)
        self._has_ended = True
        self._fail_remaining()
        super().close()
        self._idle_poll.close()
        self._socket_poll.close()


class _HookedSelector(SelectorProxy):
    def __init__(
        self, selector: selectors.BaseSelector, hook: Callable[[float | None], Events]
    ) -> None:
        super().__init__(selector)
        self._hook = hook

    def select(self, timeout: float | None = None) -> Events:
        return self._hook(timeout)


def _is_interrupt(value: object) -> bool:
    """Return whether this is an exception that a socket would not raise."""
    is_io_error = isinstance(value, ConnectionError | SSLError) or getattr(value, "errno", None)
    return isinstance(value, BaseException) and not is_io_error
