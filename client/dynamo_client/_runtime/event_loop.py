"""The sync client's background event loop, which runs in a thread or in a greenlet."""

import _thread
import asyncio
import os
import selectors
import socket
import sys
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from importlib import import_module
from typing import Any, NamedTuple

from dynamo.toolkit.process.real_time import RealTimeLoop
from dynamo.wire.sigpipe import NO_SIGNAL
from dynamo_client._runtime.blocking_request import swap_task

Events = list[tuple[selectors.SelectorKey, int]]

GREEN_MODULES = "gevent.monkey", "eventlet.patcher"
"""`threading` is not patched unless one of these has been imported."""


def find_green_selector_module() -> str | None:
    """Name the selectors module of the library that has patched `threading`, if any."""
    gevent, eventlet = map(sys.modules.get, GREEN_MODULES)
    if gevent is not None and gevent.is_module_patched("threading"):
        return "gevent.selectors"
    if eventlet is not None and eventlet.is_monkey_patched("thread"):
        return "eventlet.green.selectors"
    return None


class BackgroundLoop(RealTimeLoop):
    """An event loop that yields to other greenlets only while it waits for I/O."""

    def __init__(self, selector: selectors.BaseSelector | None = None) -> None:
        if selector is None and (green := find_green_selector_module()):
            selector = _GreenSelector(import_module(green).DefaultSelector())
        super().__init__(selector)

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        """Resolve a name without the default executor, which refuses work once the main thread has
        ended and switches greenlets when it starts a worker."""
        result: Future[Any] = Future()

        def resolve() -> None:
            if result.set_running_or_notify_cancel():
                try:
                    result.set_result(socket.getaddrinfo(host, port, **options))
                except Exception as error:
                    result.set_exception(error)

        _thread.start_new_thread(resolve, ())
        return await asyncio.wrap_future(result)

    def _write_to_self(self) -> None:
        """Wake the loop. asyncio's version discards every `OSError`, and so also the `TimeoutError`
        that a signal handler raises in the caller."""
        if (wakeups := vars(self)["_csock"]) is not None:
            try:
                wakeups.send(b"\0", NO_SIGNAL)
            except OSError as error:
                if error.errno is None:  # otherwise the socket is full or closed
                    raise


class SelectorProxy(selectors.BaseSelector):
    """Forwards to another selector; a subclass provides `select`."""

    def __init__(self, selector: selectors.BaseSelector) -> None:
        self._selector = selector

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        return self._selector.register(fileobj, events, data)

    def unregister(self, fileobj: Any) -> selectors.SelectorKey:
        return self._selector.unregister(fileobj)

    def modify(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        return self._selector.modify(fileobj, events, data)

    def get_map(self) -> Mapping[Any, selectors.SelectorKey]:
        return self._selector.get_map()

    def close(self) -> None:
        self._selector.close()


class _AsyncioState(NamedTuple):
    """What asyncio records for each OS thread, and so shares among greenlets."""

    loop: Any = None
    task: Any = None
    generator_hooks: tuple[Any, ...] = None, None


def _swap_state(new: _AsyncioState) -> _AsyncioState:
    """Install a state in this OS thread, and return the previous one."""
    loop = asyncio._get_running_loop()
    hooks = sys.get_asyncgen_hooks()
    stand_in: Any = object()  # asyncio swaps only the task of a running loop, and there may be none
    asyncio._set_running_loop(stand_in)
    task = swap_task(stand_in, new.task)
    asyncio._set_running_loop(new.loop)
    sys.set_asyncgen_hooks(*new.generator_hooks)
    return _AsyncioState(loop, task, hooks)


class _GreenSelector(SelectorProxy):
    """Hides the loop from other greenlets, and their asyncio state from the loop.

    Otherwise the application's code would appear to run inside the client's loop, and no task of
    the client could run while one of the application's waits in a patched call.
    """

    def __init__(self, selector: selectors.BaseSelector) -> None:
        super().__init__(selector)
        self._pid = os.getpid()
        self._outer_state = _swap_state(_AsyncioState())

    def select(self, timeout: float | None = None) -> Events:
        own_state = _swap_state(self._outer_state)
        try:
            ready = self._selector.select(timeout)
            if self._pid != os.getpid():
                threading.Event().wait()  # unlike a thread, a greenlet survives a fork: park it
            return ready
        finally:
            self._outer_state = _swap_state(own_state)

    def close(self) -> None:
        super().close()
        _swap_state(self._outer_state)
