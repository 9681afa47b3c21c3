"""A call that grpcio has received."""

from collections.abc import Callable
from typing import Any

import grpc.aio
from google.protobuf.message import Message

from dynamo.wire.rpc.call import Call
from dynamo.wire.rpc.encoding import CallAborted
from dynamo.wire.rpc.grpcio.relay import Relay

_STANDARD_SERVICES = b"/grpc."
"""The prefix of health and reflection, which need no credentials."""


class GrpcioCall(Call):
    connection: Relay
    closing_error = grpc.aio.BaseError

    def __init__(self, connection: Relay, path: bytes, context: Any) -> None:
        self.connection, self._context = connection, context
        self.headers = {
            name.encode(): value if isinstance(value, bytes) else value.encode(errors="replace")
            for name, value in context.invocation_metadata()
        }
        self.headers[b":path"] = path

    def time_remaining(self) -> float | None:
        remaining_s: float | None = self._context.time_remaining()
        return remaining_s

    def add_done_callback(self, callback: Callable[[Call], None]) -> None:
        # grpcio keeps the function, which must not keep this call in a reference cycle with it.
        pending = [self]
        self._context.add_done_callback(lambda _: callback(pending.pop()))

    async def write(self, message: Message) -> None:
        await self._context.write(self._serialize(message))

    async def run(self) -> None:
        """Serve the call, and set its status."""
        try:
            with self.connection.count_call():
                await self._serve()
        except CallAborted as error:
            self._context.set_code(error.code)
            self._context.set_details(str(error).encode(errors="replace").decode())
            self._context.set_trailing_metadata(error.metadata)
        except grpc.aio.BaseError:
            self._context.set_code(grpc.StatusCode.CANCELLED)

    def _admit(self) -> Any:
        listener, path = self.connection.listener, self.headers[b":path"]
        if b"origin" in self.headers and b"x-grpc-web" not in self.headers:
            # grpcio accepts any content type, so a page could post with its visitor's certificate.
            raise CallAborted(grpc.StatusCode.INTERNAL, "a web page cannot call; use a gRPC client")
        method = listener.find_method(path)
        listener.admit(self)
        if not path.startswith(_STANDARD_SERVICES):
            # grpcio does not tell a message's size before it has buffered all of it.
            listener.authenticate(self)
            self._is_authenticated = self.connection.is_authenticated = True
        return method

    async def _receive(self) -> bytes | None:
        with self.connection.limit_anonymous_read():
            data = await self._context.read()
        if data is grpc.aio.EOF:
            return None
        self._authenticate_if_large(len(data))
        return bytes(data)
