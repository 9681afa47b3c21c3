"""One call: runs its handler, and is the handler's context.

Invariant: a call buffers at most one request message and one flow-control window, because received
bytes are acknowledged only while the handler waits for a message.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Any, NoReturn

import grpc
import structlog
from google.protobuf.message import DecodeError, Message
from grpc import StatusCode
from ngh2 import NGH2Error

from dynamo.rpc.encoding import (
    OK_TRAILERS,
    PREFIX,
    RESPONSE_HEADERS,
    CallAborted,
    Headers,
    check_size,
    decompress,
    parse_timeout_s,
)

if TYPE_CHECKING:
    from dynamo.rpc.connection import Connection

UNAUTHENTICATED_MESSAGE_BYTES = 64 << 10
"""A call is authenticated before it holds a larger message, rather than only by its handler.
Raising it: callers without credentials can occupy more memory."""

log = structlog.get_logger()


class Call:
    """Has the methods of `grpc.aio.ServicerContext` that our servicers use."""

    def __init__(self, connection: "Connection", stream_id: int, headers: Headers) -> None:
        self.connection = connection
        self.headers = dict(headers)
        self._id = stream_id
        self._buffer = bytearray()
        self._unacknowledged = 0
        self._is_half_closed = False
        self._has_responded = False
        self._is_finished = False
        self._is_authenticated = False
        self._readable: asyncio.Future[None] | None = None
        self._deadline_s: float | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._done_callbacks: list[Callable[[Call], None]] = []
        self._task = connection.loop.create_task(self._run())

    # Called by the handler

    def time_remaining(self) -> float | None:
        """Return the seconds until the client's deadline, or None if it set none."""
        if self._deadline_s is None:
            return None
        return max(self._deadline_s - time.monotonic(), 0.0)

    def add_done_callback(self, callback: Callable[["Call"], None]) -> None:
        """Run `callback` after the call's last byte, or when it is cancelled."""
        self._done_callbacks.append(callback)

    async def write(self, message: Message) -> None:
        """Send a message of a stream, once the client has had room for the previous ones."""
        await self.connection.wait_until_writable(self._id)
        self._send(message)
        self.connection.flush_soon()

    async def abort(self, code: StatusCode, details: str = "") -> NoReturn:
        """End the call with an error."""
        raise CallAborted(code, details)

    async def abort_with_status(self, status: grpc.Status) -> NoReturn:
        """End the call with an error that has trailing metadata."""
        raise CallAborted(status.code, status.details, status.trailing_metadata)

    # Called by the connection

    def receive(self, data: bytes, is_last: bool) -> None:
        """Buffer a part of the request."""
        self._buffer += data
        self._unacknowledged += len(data)
        self._is_half_closed = is_last
        if self._readable is not None and not self._readable.done():
            self._readable.set_result(None)

    def close(self) -> None:
        """Cancel the handler if it still runs, because the HTTP/2 stream has closed."""
        self._is_finished = True
        self._task.cancel()
        del self._task  # Its traceback would keep the buffers in a reference cycle.
        if self._timer is not None:
            self._timer.cancel()
        self._acknowledge()
        for callback in self._done_callbacks:
            callback(self)

    async def _run(self) -> None:
        try:
            method, trace = self._admit(), self.connection.listener.trace
            if trace is None:
                await self._invoke(method)
            else:
                with trace(self.headers):
                    await self._invoke(method)
        except CallAborted as error:
            self._finish(error.trailers)
        except NGH2Error:  # The stream or its connection is closing.
            self.connection.reset(self._id)
        except Exception as error:
            log.exception("gRPC handler failed", method=self.headers.get(b":path"))
            problem = f"unexpected {type(error).__name__}; see the server's log"
            self._finish(CallAborted(StatusCode.UNKNOWN, problem).trailers)
        else:
            self._finish(OK_TRAILERS)

    def _admit(self) -> Any:
        """Take a call slot, start the deadline and return the `grpc.RpcMethodHandler`."""
        listener = self.connection.listener
        method = listener.find_method(self.headers)
        listener.admit(self)
        timeout = self.headers.get(b"grpc-timeout")
        if timeout is not None:
            timeout_s = parse_timeout_s(timeout)
            self._deadline_s = time.monotonic() + timeout_s
            self._timer = self.connection.loop.call_later(timeout_s, self._expire)
        return method

    async def _invoke(self, method: Any) -> None:
        request: object
        if method.request_streaming:
            request = self._read_all(method.request_deserializer)
        elif (request := await self._read(method.request_deserializer)) is None:
            raise CallAborted(StatusCode.INTERNAL, "the call has no request message; send one")
        if not method.response_streaming:
            self._send(await (method.unary_unary or method.stream_unary)(request, self))
            return
        responses = (method.unary_stream or method.stream_stream)(request, self)
        if isinstance(responses, AsyncIterator):
            async for response in responses:
                await self.write(response)
        else:
            await responses

    async def _read_all(self, parse: Callable[[bytes], Message]) -> AsyncIterator[Message]:
        while (request := await self._read(parse)) is not None:
            yield request
            if self._buffer:  # A window full of small messages must not hold the event loop.
                await asyncio.sleep(0)

    async def _read(self, parse: Callable[[bytes], Message]) -> Message | None:
        """Return the next request message, or None after the last."""
        while (data := self._take_message()) is None:
            if self._is_half_closed:
                if self._buffer:
                    raise CallAborted(StatusCode.INTERNAL, "the request ended within a message")
                return None
            self._acknowledge()
            self.connection.flush_soon()
            self._readable = self.connection.loop.create_future()
            await self._readable
        try:
            return parse(data)
        except DecodeError as error:
            problem = f"the request is malformed: {error}; regenerate the client from the protos"
            raise CallAborted(StatusCode.UNKNOWN, problem) from None

    def _take_message(self) -> bytes | None:
        buffer = self._buffer
        if len(buffer) < PREFIX.size:
            return None
        is_compressed, size = PREFIX.unpack_from(buffer)
        size_max = self.connection.options.message_bytes_max
        check_size(size, size_max)
        self._authenticate_if_large(size)
        end = PREFIX.size + size
        if len(buffer) < end:
            return None
        data = bytes(memoryview(buffer)[PREFIX.size : end])
        del buffer[:end]
        if is_compressed:
            data = decompress(data, self.headers.get(b"grpc-encoding", b"identity"), size_max)
            self._authenticate_if_large(len(data))
        return data

    def _authenticate_if_large(self, size: int) -> None:
        if size > UNAUTHENTICATED_MESSAGE_BYTES and not self._is_authenticated:
            self.connection.listener.authenticate(self)
            self._is_authenticated = True

    def _acknowledge(self) -> None:
        size, self._unacknowledged = self._unacknowledged, 0
        self.connection.acknowledge(self._id, size)

    def _send(self, message: Message) -> None:
        data = message.SerializeToString()
        check_size(len(data), self.connection.options.message_bytes_max)
        session = self.connection.session
        if not self._has_responded:
            self._has_responded = True
            session.send_response(self._id, RESPONSE_HEADERS)
        session.send_data(self._id, PREFIX.pack(0, len(data)) + data)

    def _finish(self, trailers: Headers) -> None:
        if self._is_finished:
            return
        self._is_finished = True
        connection = self.connection
        try:
            if self._has_responded:
                connection.session.send_trailers(self._id, trailers)
            else:
                headers = RESPONSE_HEADERS + trailers
                connection.session.send_response(self._id, headers, end_stream=True)
        except NGH2Error:
            connection.reset(self._id)
        if not self._is_half_closed:
            connection.close_after_response(self._id)
        connection.flush_soon()

    def _expire(self) -> None:
        self._task.cancel()
        if self.connection.session.queued_body_size(self._id):
            self.connection.reset(self._id)  # Trailers would wait behind the unread messages.
        else:
            self._finish(CallAborted(StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded").trailers)
