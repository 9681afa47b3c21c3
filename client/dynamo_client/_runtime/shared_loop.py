"""The event loop under a `Dispatcher`: it reports what is scheduled while requests are stepped."""

import asyncio
import select
import selectors
from functools import partial
from ssl import SSLError
from typing import Any

from dynamo.wire import Link
from dynamo.wire.tls.transport import TlsProtocol
from dynamo_client._cluster.slow_nodes import ProbeListener
from dynamo_client._requests.coalescer import Coalescer
from dynamo_client._runtime.dispatcher import READ_BYTES_MAX, Dispatcher
from dynamo_client._runtime.event_loop import (
    BackgroundLoop,
    Events,
    SelectorProxy,
    find_green_selector_module,
)

_FLUSHERS = (Link, Coalescer, ProbeListener)


def create_loop() -> BackgroundLoop:
    """Return a loop that can be borrowed, if the platform has epoll and threads are not patched."""
    if find_green_selector_module() is None and hasattr(select, "epoll"):
        return SharedLoop()
    return BackgroundLoop()


class SharedLoop(BackgroundLoop):
    """A loop that callers can borrow. It must be created in the thread that will run it."""

    def __init__(self) -> None:
        sockets = selectors.DefaultSelector()
        self.dispatcher = Dispatcher(self, sockets)
        super().__init__(_DispatchingSelector(sockets, self.dispatcher))

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """Schedule a callback, except that the dispatcher runs the flushes that it caused."""
        dispatcher = self.dispatcher
        if not dispatcher.is_stepping:
            return super().call_soon(callback, *args, context=context)
        if type(getattr(callback, "__self__", None)) in _FLUSHERS:
            dispatcher.flushes.append(partial(callback, *args) if args else callback)
            return None
        if args and self._is_interrupt(args[0]):  # a transport caught it and is closing
            dispatcher.interrupt = args[0]
        dispatcher.schedule(handle := asyncio.Handle(callback, args, self, context))
        return handle

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:  # type: ignore[override]
        """Schedule a timer, which the thread's current sleep may not cover."""
        if self.dispatcher.is_stepping:
            self.dispatcher.note_work(when)
        return super().call_at(when, callback, *args, context=context)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Log an error, unless it is an interrupt that the borrower will raise."""
        if "transport" in context and self._is_interrupt(context.get("exception")):
            self.dispatcher.interrupt = context["exception"]
        else:
            super().call_exception_handler(context)

    async def create_connection(self, *args: Any, **options: Any) -> tuple[asyncio.Transport, Any]:
        """Connect, and let the dispatcher read from the connection."""
        return self._adopt(*await super().create_connection(*args, **options))

    async def connect_accepted_socket(
        self, *args: Any, **options: Any
    ) -> tuple[asyncio.Transport, Any]:
        """Like `create_connection`, for a socket to an embedded store."""
        return self._adopt(*await super().connect_accepted_socket(*args, **options))

    def _adopt(self, transport: asyncio.Transport, protocol: Any) -> tuple[asyncio.Transport, Any]:
        transport.max_size = READ_BYTES_MAX  # type: ignore[attr-defined]
        if isinstance(protocol, Link | TlsProtocol):
            self.dispatcher.add_link(transport, protocol)
        return transport, protocol

    def close(self) -> None:
        """Fail the requests that are left, and close."""
        self.dispatcher.close()
        super().close()

    def _is_interrupt(self, value: object) -> bool:
        """Return whether this is an exception in a borrower that a socket would not raise."""
        if not (isinstance(value, BaseException) and self.dispatcher.is_borrowed_by_caller()):
            return False
        return not (isinstance(value, ConnectionError | SSLError) or getattr(value, "errno", None))


class _DispatchingSelector(SelectorProxy):
    def __init__(self, selector: selectors.BaseSelector, dispatcher: Dispatcher) -> None:
        super().__init__(selector)
        self._dispatcher = dispatcher

    def select(self, timeout: float | None = None) -> Events:
        return self._dispatcher.select(timeout)
