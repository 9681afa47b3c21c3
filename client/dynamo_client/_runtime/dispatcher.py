"""Runs the sync client's requests in the calling thread or in the loop's thread.

Invariant: only the holder of one lock touches the loop, its sockets and the client's state. The
loop's thread holds it except while it sleeps with no request in flight.

    idle connection   the caller borrows the loop: it sends, polls and handles the responses
    anything else     the loop's thread steps the request, in one batch with other threads'

A borrower hands its request over when it is slow, a link fails or another thread needs the loop.
A signal handler can raise anywhere in the main thread, so an interrupt resets the request state
and the links. A task could not be reset, so the main thread never runs or wakes one. Any other
exception, such as that of a wrong argument, ends only its own request.

If the program has a signal handler, and the main thread shares a client with a worker thread, all
calls of the main thread run in the loop's thread. Otherwise the handler could interrupt a call that
occupies the connection, and then wait for a worker that needs the connection.

A borrower registers a stand-in as the current task, which `asyncio.timeout` and cancellation need.

Finished callers are woken one after another, because waking all would make each sleep again for the
GIL.

See design/clients.md#the-blocking-client.
"""

import asyncio
import os
import select
import signal
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from traceback import walk_tb
from typing import Any, Final, cast

from dynamo.errors import DynamoError, reraise_interrupt
from dynamo.toolkit.process.real_time import choose_clock
from dynamo_client._cluster.calls import Calls
from dynamo_client._requests.callbacks import is_from_callback
from dynamo_client._runtime.blocking_request import WAS_CLOSED, BlockingRequest
from dynamo_client._runtime.event_loop import Events
from dynamo_client.errors import Closed

BORROW_S_MAX: Final = 0.05
"""The longest that a caller keeps the loop. Raising it delays keepalives and ring refreshes;
lowering it hands more requests over, at two thread switches each."""

WAKE_CHAIN_S_MAX: Final = 0.002
"""After this long, all callers left in a chain of wake-ups are woken at once. Raising it adds delay
while another thread holds the GIL; lowering it causes more thread switches and smaller frames."""

READ_BYTES_MAX: Final = 64 << 10
"""Replaces asyncio's 256 KiB read buffer, which glibc may map and unmap for each read."""

EVENTS_MAX: Final = 16
"""Sockets that a borrower reads per poll; the others are reported again."""

_SIGNALS: Final = range(1, signal.NSIG)
_get_handler: Final = vars(signal)["_signal"].getsignal  # without the slow conversion to an enum
_DEFAULT_HANDLERS: Final[tuple[object, ...]] = 0, 1, None, signal.default_int_handler

_get_ident: Final = threading.get_ident
_get_running_loop: Final = asyncio._get_running_loop
_set_running_loop: Final = asyncio._set_running_loop


class Dispatcher:
    """Serves `run` from any thread. It must be created in the thread that runs the loop."""

    def __init__(self, loop: Any, sockets: Any) -> None:
        """`loop` is a SharedLoop and `sockets` its epoll selector."""
        self._loop, self._sockets, self._sockets_fd = loop, sockets, sockets.fileno()
        self._read_time_s = choose_clock(loop.time)
        self._lock = threading.RLock()
        self._lock.acquire()
        self.is_held_by_caller: Callable[[], bool] = cast(Any, self._lock)._is_owned
        self._own_id, self._main_id = _get_ident(), threading.main_thread().ident
        self._has_worker_threads = False
        self._calls = Calls(loop)
        self._reset: Callable[[], None] | None = None
        """Set with the connection's `_calls`, once the loop may be lent."""

        epoll = vars(select)["epoll"]  # declared for Linux only
        self._borrower_poll = epoll.fromfd(os.dup(self._sockets_fd))
        self._idle_poll = epoll()
        """The idle thread sleeps here, so that a borrower can hide the sockets from it."""
        self._readable: int = vars(select)["EPOLLIN"]
        self._idle_poll.register(self._sockets_fd, self._readable)
        self._links: dict[int, tuple[asyncio.Transport, asyncio.Protocol]] = {}
        """By descriptor. A closed link stays until its descriptor is used for another."""
        self._borrowed_until_s = 0.0

        self._callers: set[object] = set()
        """One coroutine for each thread inside `run`, which also bounds the next three."""
        self._inbox: deque[BlockingRequest] = deque()
        self._active: list[BlockingRequest] = []
        self._waking: dict[BlockingRequest, None] = {}
        """Finished requests. Each caller wakes the next, so that they do not all queue for the GIL.
        The inbox waits meanwhile, so that their next requests share its frames."""
        self._waking_until_s = 0.0
        self._last_finished: BlockingRequest | None = None
        """A lone caller's finished request. It is woken in the next turn, as the loop is lent."""

        self.is_stepping = False
        self.flushes: list[Callable[[], object]] = []
        """What stepping has scheduled for the links, the coalescers and its own probes."""
        self._ready: deque[Any] = deque()
        """The handles of the other callbacks, if the borrower may run them."""
        self._may_run_tasks = self._has_run_tasks = False
        self.has_new_work = False
        """Whether stepping scheduled a callback that the thread's current sleep does not cover."""
        self.interrupt: BaseException | None = None
        """A signal handler's exception that a transport caught in the borrower."""
        self._is_asleep = self._is_wanted = self._is_polling = self._has_ended = False

    def allow_borrowing(self, calls: Calls, reset: Callable[[], None]) -> None:
        """Name the connection's calls, and the function that repairs it after an interrupt."""
        if not self._loop.get_debug():  # debug mode rejects calls from other threads
            self._calls, self._reset = calls, reset
            calls.receive, calls.try_round = self._receive, self.try_round

    def schedule(self, handle: asyncio.Handle) -> None:
        """Queue a callback that stepping has caused."""
        if self._may_run_tasks:
            self._ready.append(handle)
        else:
            self.note_work(0.0)
            self._loop._ready.append(handle)

    def note_work(self, due_s: float) -> None:
        """Record that the loop's thread must run by a time that its sleep may not cover."""
        self.has_new_work, self._borrowed_until_s = True, min(self._borrowed_until_s, due_s)

    def add_link(self, transport: asyncio.Transport, protocol: asyncio.Protocol) -> None:
        """Let borrowers read a socket."""
        self._links[transport.get_extra_info("socket").fileno()] = transport, protocol

    def note_caller(self) -> None:
        """Record that the calling thread uses this loop. Once a worker has, the main thread
        borrows only if the program has no signal handler, which could wait for that worker."""
        if _get_ident() != self._main_id:
            self._has_worker_threads = True

    def is_borrowed_by_caller(self) -> bool:
        """Return whether the calling thread has borrowed the loop."""
        return self.is_held_by_caller() and _get_ident() != self._own_id

    def try_round(self, begin: Callable[..., Any], *arguments: Any) -> Any:
        """Return `begin(*arguments)`, called on the borrowed loop, or None if the loop is in use.

        If it has not finished, `begin` returns a `partial` that creates a coroutine for the rest.
        """
        if self._callers or self.is_held_by_caller():
            return None
        outer_loop = _get_running_loop()
        try:
            if not self._try_borrow():
                return None
            try:
                result = begin(*arguments)
            except DynamoError:
                self._give_back(outer_loop)
                raise
            if type(result) is partial:
                return self.run(result(), True, outer_loop)
            self._give_back(outer_loop)
        except BaseException as error:
            self._end_borrowing(error, outer_loop)
            raise
        return result

    def run(
        self, coroutine: Coroutine[Any, Any, Any], is_borrowed: bool = False, outer_loop: Any = None
    ) -> Any:
        """Return the result of a coroutine. An interrupt cancels it.

        The other arguments take over from `try_round`.
        """
        if not is_borrowed:
            outer_loop = _get_running_loop()
        request = BlockingRequest(coroutine)
        try:
            self._callers.add(coroutine)
            if is_borrowed or (len(self._callers) == 1 and self._try_borrow()):
                self._may_run_tasks = outer_loop is None and _get_ident() != self._main_id
                request.advance(self._loop)
                if not request.is_done:  # a `FirstRound` awaits nothing
                    self._run_borrowed(request)
                self._give_back(outer_loop)
            if not request.is_done:
                self._hand_over(request)
            self._callers.discard(coroutine)
        except BaseException as error:
            self._callers.discard(coroutine)
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._cancel, request)
            self._end_borrowing(error, outer_loop)
            raise
        return request.result()

    def close(self) -> None:
        """Fail the requests that are left. The lock stays held, so nothing is borrowed again."""
        self._inbox.extend(self._active)
        self._has_ended = True
        if self._last_finished is not None:
            self._last_finished.wake()
        self._wake_all()
        self._fail_remaining()
        self._idle_poll.close()
        self._borrower_poll.close()

    # The caller's side

    def _try_borrow(self) -> bool:
        if _get_ident() != self._main_id:
            self._has_worker_threads = True
        elif self._has_worker_threads and _has_signal_handlers():
            return False
        if self._is_wanted or self.has_new_work or not self._lock.acquire(False):
            return False
        self.is_stepping, now_s = True, self._read_time_s()
        self._borrowed_until_s = now_s + BORROW_S_MAX
        self._idle_poll.modify(self._sockets_fd, 0)
        _set_running_loop(self._loop)
        self._calls.suspend_timers(now_s * 1000)
        return True

    def _run_borrowed(self, request: BlockingRequest) -> None:
        """Advance the request until it ends or needs the loop's thread."""
        calls = self._calls
        while not request.is_done and self._read_time_s() < self._borrowed_until_s:
            calls.changes += 1  # a task may install a view
            if self._ready:
                self._has_run_tasks, calls.is_caller_blocked, calls.last_foreign_id = True, False, 0
                for _ in range(len(self._ready)):
                    if not (handle := self._ready.popleft()).cancelled():
                        handle._run()
            elif self.flushes:
                self._flush_links()
            elif not (request.can_advance() or self._receive(calls.next_timer_ms())):
                if not calls.next_timer_ms() <= calls.now_ms() < calls.foreign_timer_ms:
                    break
                calls.fire_due_timers()
            if request.can_advance():
                request.advance(self._loop)
        if not (request.is_done and calls.is_idle()):
            self.has_new_work = True

    def _receive(self, until_ms: float) -> float:
        """Wait for data on the links and handle it. Return the time, or 0 on any other event."""
        if self.flushes:
            self._flush_links()
        now_s = self._read_time_s()
        if self._ready or now_s >= self._borrowed_until_s:
            return 0.0
        until_s = until_ms / 1000
        if until_s > self._borrowed_until_s:
            until_s = self._borrowed_until_s
        timeout_s = until_s - now_s if until_s > now_s else 0.0
        self._is_polling = True
        events: list[tuple[int, int]] = self._borrower_poll.poll(timeout_s, EVENTS_MAX)
        self._is_polling = False
        for descriptor, mask in events:
            link = self._links.get(descriptor)
            if link is None or mask != self._readable or link[0].is_closing():
                return 0.0
            try:
                data = os.read(descriptor, READ_BYTES_MAX)
            except OSError as error:
                if error.errno is None:  # from a signal handler
                    raise
                return 0.0
            if not data:  # as after an error, the loop's thread then finds the stream at its end
                return 0.0
            link[1].data_received(data)
        return self._read_time_s() * 1000 if events else 0.0

    def _give_back(self, outer_loop: Any) -> None:
        if self.flushes:
            self._flush_links()
        if self.interrupt is not None:
            raise self.interrupt
        if self._may_run_tasks:  # never in the main thread, so no signal handler interrupts this
            self._may_run_tasks = self._has_run_tasks = False
            while self._ready:
                self.schedule(self._ready.popleft())
        self._calls.resume_timers()
        _set_running_loop(outer_loop)
        self._idle_poll.modify(self._sockets_fd, self._readable)
        if self.has_new_work:
            self._wake_thread()
        self.is_stepping = False
        self._lock.release()

    def _hand_over(self, request: BlockingRequest) -> None:
        self.note_caller()
        request.prepare_wait()
        self._inbox.append(request)
        if self._has_ended:
            self._fail_remaining()
        elif self._is_asleep and not self._waking:
            self._wake_thread()
        request.wait()
        if self._waking.pop(request, True) is None:
            self._continue_chain()

    def _continue_chain(self) -> None:
        try:
            successor = next(iter(self._waking), None)
        except RuntimeError:  # the loop's thread has just changed the dict
            successor = next(iter(self._waking.copy()), None)
        if successor is not None:
            successor.wake()
        elif self._inbox and self._is_asleep:
            self._wake_thread()

    def _wake_thread(self) -> None:
        self._is_asleep = False
        self._loop._write_to_self()

    def _end_borrowing(self, error: BaseException, outer_loop: Any) -> None:
        """Clean up after an exception at any point of `run` or `try_round`."""
        if self._reset is not None and self.is_held_by_caller():
            try:
                self.is_stepping = self.has_new_work = True
                _set_running_loop(self._loop)
                is_safe = self._is_polling or self._has_run_tasks or is_from_callback(error)
                if not is_safe and _may_be_interrupt(error):
                    self._reset()
            finally:
                self._is_polling, self.interrupt = False, None
                self._give_back(outer_loop)

    # The side of the loop's thread

    def _cancel(self, request: BlockingRequest) -> None:
        """Let a request whose caller has left run its cleanup."""
        request.cancel()
        self._active.append(request)

    def select(self, timeout_s: float | None) -> Events:
        """Step the requests, then wait for the sockets; an idle loop can be borrowed meanwhile."""
        finished, self._last_finished = self._last_finished, None
        if self._waking and self._read_time_s() >= self._waking_until_s:
            self._wake_all()
        if self._inbox or self._active:
            self._step_requests()
        self._is_asleep = True
        if self.has_new_work or (self._inbox and not self._waking):
            timeout_s = 0.0
        elif self._waking:
            left_s = max(0.0, self._waking_until_s - self._read_time_s())
            timeout_s = left_s if timeout_s is None else min(timeout_s, left_s)
        if timeout_s != 0.0 and self._is_idle():
            self._lend(timeout_s, finished)
            timeout_s = 0.0
        elif finished is not None:
            finished.wake()
        self.has_new_work = False
        events: Events = self._sockets.select(timeout_s)
        self._is_asleep = False
        return events

    def _is_idle(self) -> bool:
        if self._reset is None or self._active or self._inbox or len(self._callers) > 1:
            return False
        return self._calls.failure is None and self._calls.is_idle()

    def _lend(self, timeout_s: float | None, finished: BlockingRequest | None) -> None:
        self._calls.changes += 1
        self._lock.release()
        if finished is not None:
            finished.wake()
        self._idle_poll.poll(timeout_s, 1)
        self._is_wanted = True
        self._lock.acquire()
        self._is_wanted = False

    def _step_requests(self) -> None:
        requests, self._active = self._active, []
        if not self._waking:
            while self._inbox:
                requests.append(self._inbox.popleft())
        finished: list[BlockingRequest] = []
        self.is_stepping = True
        for request in requests:
            if request.is_done:  # `_cancel` may have listed it twice
                continue
            try:
                if request.can_advance():
                    request.advance(self._loop)
            except BaseException as error:
                request.fail(error)
            (finished if request.is_done else self._active).append(request)
        self._flush_links()
        self.is_stepping = False
        for request in self._active:  # one request may have released what another waits for
            self.has_new_work |= request.can_advance()
        if len(finished) == 1 and self._is_idle():
            # A stale timer would wake this thread during the caller's next request, which would
            # then be handed over and leave a stale timer again.
            self._calls.cancel_timers()
            self._last_finished, self.has_new_work = finished[0], True
        elif finished:
            self._start_chain(finished)

    def _start_chain(self, finished: list[BlockingRequest]) -> None:
        if not self._waking:
            if len(finished) == 1:
                finished[0].wake()
                return
            self._waking_until_s = self._read_time_s() + WAKE_CHAIN_S_MAX
        self._waking.update(dict.fromkeys(finished))
        self._continue_chain()

    def _wake_all(self) -> None:
        waking, self._waking = self._waking.copy(), {}
        for request in waking:
            request.wake()

    def _fail_remaining(self) -> None:
        with suppress(IndexError):
            while True:
                request = self._inbox.popleft()
                request.fail(Closed(WAS_CLOSED))
                request.wake()

    def _flush_links(self) -> None:
        while self.flushes:
            self.flushes.pop()()


def _has_signal_handlers() -> bool:
    return not all(map(_DEFAULT_HANDLERS.__contains__, map(_get_handler, _SIGNALS)))


def _may_be_interrupt(error: BaseException) -> bool:
    """Return whether the error may have been raised at an arbitrary point of a request.

    An exception from `PyThreadState_SetAsyncExc` has no arguments, and nor has a MemoryError.
    """
    if not isinstance(error, Exception) or isinstance(error, RecursionError) or not error.args:
        return True
    handlers = {getattr(_get_handler(number), "__code__", None) for number in _SIGNALS}
    if any(frame.f_code in handlers for frame, _ in walk_tb(error.__traceback__)):
        return True
    try:
        reraise_interrupt(error)  # finds a handler that is wrapped, or no longer installed
    except Exception:
        return True
    return False
