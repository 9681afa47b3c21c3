"""One call: runs its handler, and is the handler's context.

The statuses of malformed calls are those of grpc/doc/statuscodes.md.

- The content type is not `application/grpc`: HTTP 415 (through grpcio: served, unless it comes from
  a web page)
- The method is not POST: HTTP 405 (through grpcio: the stream is reset)
- An unknown method; no request or two where one is expected: `UNIMPLEMENTED`
- An unknown compression: `UNIMPLEMENTED` (through grpcio: `INTERNAL`)
- A message that cannot be decompressed or parsed; an invalid `grpc-timeout`: `INTERNAL`; the shop
  reports a message that it cannot parse as `INVALID_ARGUMENT`
- A truncated message: `INTERNAL` (through grpcio: as if it had not been sent)
- A compressed flag above 1: `INTERNAL` (through grpcio: not checked)
- A message that is too large: `RESOURCE_EXHAUSTED`
"""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable
from typing import Any, ClassVar, NoReturn

import grpc
import structlog
from google.protobuf.message import DecodeError, Message
from grpc import StatusCode

from dynamo.wire.rpc.connection import Connection
from dynamo.wire.rpc.encoding import CallAborted, check_size

UNAUTHENTICATED_MESSAGE_BYTES = 64 << 10
"""A call is authenticated before it holds a larger message, rather than only by its handler.
Raising it: callers without credentials can occupy more memory."""

log = structlog.get_logger()


class Call(ABC):
    """Has the methods of `grpc.aio.ServicerContext` that our servicers use."""

    connection: Connection
    headers: dict[bytes, bytes]
    closing_error: ClassVar[type[Exception]]
    """What the library raises when the stream or its connection is closing."""
    _is_authenticated = False

    @abstractmethod
    def time_remaining(self) -> float | None:
        """Return the seconds until the client's deadline, or None if it set none."""

    @abstractmethod
    def add_done_callback(self, callback: Callable[[Call], None]) -> None:
        """Run `callback` after the call's last byte, or when it is cancelled."""

    @abstractmethod
    async def write(self, message: Message) -> None:
        """Send a message, once the client has had room for the previous ones."""

    async def abort(self, code: StatusCode, details: str = "") -> NoReturn:
        """End the call with an error."""
        raise CallAborted(code, details)

    async def abort_with_status(self, status: grpc.Status) -> NoReturn:
        """End the call with an error that has trailing metadata."""
        raise CallAborted(status.code, status.details, status.trailing_metadata)

    @abstractmethod
    def _admit(self) -> Any:
        """Take a call slot and return the `grpc.RpcMethodHandler`. Raises CallAborted."""

    @abstractmethod
    async def _receive(self) -> bytes | None:
        """Return the next request message, or None after the last. Raises CallAborted."""

    async def _serve(self) -> None:
        """Run the handler. Raises CallAborted or `closing_error`."""
        try:
            method, trace = self._admit(), self.connection.listener.trace
            if trace is None:
                await self._invoke(method)
            else:
                with trace(self.headers):
                    await self._invoke(method)
        except CallAborted, self.closing_error:
            raise
        except Exception as error:
            log.exception("gRPC handler failed", method=self.headers.get(b":path"))
            problem = f"unexpected {type(error).__name__}; see the server's log"
            raise CallAborted(StatusCode.UNKNOWN, problem) from None

    async def _invoke(self, method: Any) -> None:
        parse = method.request_deserializer
        request = self._read_all(parse) if method.request_streaming else await self._read_one(parse)
        if not method.response_streaming:
            await self._respond(await (method.unary_unary or method.stream_unary)(request, self))
            return
        responses = (method.unary_stream or method.stream_stream)(request, self)
        if isinstance(responses, AsyncIterator):
            async for response in responses:
                await self.write(response)
        else:
            await responses

    async def _respond(self, message: Message) -> None:
        """Send the only response."""
        await self.write(message)

    async def _read_one(self, parse: Callable[[bytes], Message]) -> Message:
        data = await self._receive()
        if data is None or await self._receive() is not None:
            problem = f"the call has {'no' if data is None else 'a second'} request; send one"
            raise CallAborted(StatusCode.UNIMPLEMENTED, problem)
        return _parse(parse, data)

    async def _read_all(self, parse: Callable[[bytes], Message]) -> AsyncIterator[Message]:
        while (data := await self._receive()) is not None:
            request, data = _parse(parse, data), None
            yield request

    def _authenticate_if_large(self, size: int) -> None:
        if size > UNAUTHENTICATED_MESSAGE_BYTES and not self._is_authenticated:
            self.connection.listener.authenticate(self)
            self._is_authenticated = True

    def _serialize(self, message: Message) -> bytes:
        data = message.SerializeToString()
        check_size(len(data), self.connection.options.message_bytes_max)
        return data


def _parse(parse: Callable[[bytes], Message], data: bytes) -> Message:
    try:
        return parse(data)
    except DecodeError as error:
        problem = f"the request is malformed: {error}; regenerate the client from the protos"
        raise CallAborted(StatusCode.INTERNAL, problem) from None
