"""The gRPC transport. Tests that take `channel` also run against grpcio's server, the reference."""

import asyncio
import gzip
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import grpc
import grpc.aio
import ngh2
import pytest
import pytest_asyncio
from cluster_process import until
from google.protobuf.wrappers_pb2 import BytesValue
from grpc import Compression, StatusCode

from dynamo.errors import InvalidRequest
from dynamo.rpc import connection
from dynamo.rpc.encoding import PREFIX
from dynamo.rpc.listener import Listener
from dynamo.rpc.options import GrpcOptions
from dynamo_node.api.grpc.errors import render_status

LIMIT_BYTES = 3 << 20
STATUS = render_status(InvalidRequest("100% café\r\n\U0001f511"), "id")


class Service:
    """`Echo` and `Stream` return their requests, except for a few commands."""

    def __init__(self) -> None:
        self.started = self.cancelled = 0

    async def echo(self, request: BytesValue, context: Any) -> BytesValue:
        self.started += 1
        if request.value == b"abort":
            await context.abort_with_status(STATUS)
        if request.value == b"crash":
            raise RuntimeError("a bug")
        if request.value == b"hang":
            try:
                await asyncio.Event().wait()
            finally:
                self.cancelled += 1
        return request

    async def stream(self, requests: AsyncIterator[BytesValue], context: Any) -> None:
        async for request in requests:
            await context.write(await self.echo(request, context))

    def add_to(self, server: Any) -> None:
        codec = BytesValue.FromString, BytesValue.SerializeToString
        methods = {
            "Echo": grpc.unary_unary_rpc_method_handler(self.echo, *codec),
            "Stream": grpc.stream_stream_rpc_method_handler(self.stream, *codec),
        }
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("test", methods)])
        server.add_registered_method_handlers("test", methods)


def encode(value: bytes) -> bytes:
    return BytesValue(value=value).SerializeToString()


def frame(message: bytes, is_compressed: bool = False) -> bytes:
    return PREFIX.pack(is_compressed, len(message)) + message


@pytest.fixture
def service() -> Service:
    return Service()


@pytest_asyncio.fixture(params=["node", "grpcio"])
async def channel(request: pytest.FixtureRequest, service: Service) -> AsyncIterator[Any]:
    server: Any
    if request.param == "node":
        service.add_to(server := Listener(GrpcOptions(message_bytes_max=LIMIT_BYTES)))
        port = server.bind("127.0.0.1", 0)
        server.serve()
    else:
        server = grpc.aio.server(options=[("grpc.max_receive_message_length", LIMIT_BYTES)])
        service.add_to(server)
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as opened:
        yield opened
    await server.stop(0)


@pytest.mark.parametrize("compression", Compression)
async def test_messages_of_any_size(channel: Any, compression: Compression) -> None:
    messages = [encode(b"x" * size) for size in (0, 1, 16_376, 65_535, 1_200_000)]
    echo = channel.unary_unary("/test/Echo")
    calls = [echo(each, compression=compression) for each in messages]
    assert await asyncio.gather(*calls) == messages
    stream = channel.stream_stream("/test/Stream")(messages, compression=compression)
    assert [each async for each in stream] == messages
    too_large = echo(encode(bytes(LIMIT_BYTES)), compression=compression)
    assert await too_large.code() == StatusCode.RESOURCE_EXHAUSTED


async def test_statuses(channel: Any) -> None:
    echo = channel.unary_unary("/test/Echo")
    assert await channel.unary_unary("/test/None")(b"").code() == StatusCode.UNIMPLEMENTED
    assert await echo(b"\xff").code() == StatusCode.UNKNOWN
    assert await echo(encode(b"crash")).code() == StatusCode.UNKNOWN
    assert await channel.stream_stream("/test/Stream")([]).code() == StatusCode.OK
    call = echo(encode(b"abort"))
    assert (await call.code(), await call.details()) == (STATUS.code, STATUS.details)
    assert tuple(await call.trailing_metadata()) == STATUS.trailing_metadata


async def test_cancellation_reaches_the_handler(channel: Any, service: Service) -> None:
    call = channel.unary_unary("/test/Echo")(encode(b"hang"))
    await until(lambda: service.started, "the handler starts")
    call.cancel()
    await until(lambda: service.cancelled, "the handler is cancelled")


class FrameClient:
    """An HTTP/2 client that controls its own framing and flow control."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.session = ngh2.Connection(
            ngh2.Role.CLIENT, ngh2.Configuration(auto_window_update=False)
        )
        self.session.initiate_connection()
        self.session.set_local_window_size(1 << 30)
        self.bodies: dict[int, bytes] = {}
        self.statuses: dict[int, bytes | None] = {}
        self.closed: set[int] = set()

    def start(self, method: bytes, body: bytes, extra: Any = (), *, end: bool = True) -> int:
        headers = {
            b":method": b"POST",
            b":scheme": b"http",
            b":authority": b"localhost",
            b":path": b"/test/" + method,
            b"content-type": b"application/grpc",
            **dict(extra),
        }
        id = self.session.send_request(list(headers.items()))
        self.session.send_data(id, body, end_stream=end)
        self.bodies[id] = b""
        return id

    async def finish(self, id: int) -> StatusCode | None:
        """Exchange frames until the stream closes; return its status, if it has one."""
        while id not in self.closed:
            self.writer.write(self.session.data_to_send())
            data = await self.reader.read(1 << 20)
            assert data, "the server closed the connection"
            self.session.receive_data(data)
            for event in self.session.events():
                if isinstance(event, ngh2.DataReceived):
                    self.bodies[event.stream_id] += event.data
                elif isinstance(event, ngh2.ResponseReceived | ngh2.TrailersReceived):
                    self.statuses[event.stream_id] = dict(event.headers).get(b"grpc-status")
                elif isinstance(event, ngh2.StreamClosed):
                    self.closed.add(event.stream_id)
        return {b"%d" % code.value[0]: code for code in StatusCode}.get(self.statuses.get(id))

    async def echo(self) -> StatusCode | None:
        return await self.finish(self.start(b"Echo", frame(b"")))

    async def wait_closed(self) -> None:
        with suppress(ConnectionError):
            await self.reader.read()


@asynccontextmanager
async def open_client(service: Service, **options: int) -> AsyncIterator[FrameClient]:
    service.add_to(listener := Listener(GrpcOptions(**options)))
    port = listener.bind("127.0.0.1", 0)
    listener.serve()
    client = FrameClient(*await asyncio.open_connection("127.0.0.1", port))
    try:
        async with asyncio.timeout(15):
            yield client
    finally:
        client.writer.transport.abort()
        await listener.stop(0)


GZIP = {b"grpc-encoding": b"gzip"}


@pytest.mark.parametrize(
    ("body", "headers", "status"),
    [
        (b"", {}, StatusCode.INTERNAL),
        (frame(b"abc")[:-1], {}, StatusCode.INTERNAL),
        (PREFIX.pack(0, 0xFFFFFFFF), {}, StatusCode.RESOURCE_EXHAUSTED),
        (frame(b"abc", True), {}, StatusCode.INTERNAL),
        (frame(b"abc", True), GZIP, StatusCode.INTERNAL),
        (frame(gzip.compress(b"abc", mtime=0)[:-3], True), GZIP, StatusCode.INTERNAL),
        (frame(b"abc", True), {b"grpc-encoding": b"snappy"}, StatusCode.UNIMPLEMENTED),
        (frame(b""), {b"grpc-timeout": b"soon"}, StatusCode.INTERNAL),
        (frame(b""), {b"grpc-timeout": b"99999999H"}, StatusCode.OK),
        (frame(b""), {b"content-type": b"text/html"}, StatusCode.UNKNOWN),
        (frame(encode(b"hang")), {b"grpc-timeout": b"5m"}, StatusCode.DEADLINE_EXCEEDED),
    ],
)
async def test_an_unusual_request_leaves_the_connection_usable(
    service: Service, body: bytes, headers: dict[bytes, bytes], status: StatusCode
) -> None:
    async with open_client(service, calls_max=1, other_calls_max=0) as client:
        assert await client.finish(client.start(b"Echo", body, headers)) == status
        assert await client.echo() == StatusCode.OK


async def test_calls_over_the_limit_are_rejected(service: Service) -> None:
    async with open_client(service, calls_max=1, other_calls_max=0) as client:
        held = client.start(b"Echo", frame(encode(b"hang")))
        assert await client.echo() == StatusCode.RESOURCE_EXHAUSTED
        client.session.reset_stream(held)
        assert await client.echo() == StatusCode.OK


async def test_a_client_that_does_not_read_stalls_only_that_stream(service: Service) -> None:
    async with open_client(service) as client:
        stalled = client.start(b"Stream", frame(encode(bytes(100_000))) * 50)
        for _ in range(20):
            assert await client.echo() == StatusCode.OK
        assert service.started - 20 <= 5
        assert client.session.queued_body_size(stalled) > 2 << 20


@pytest.mark.parametrize("size", [65_525, 65_526, 65_527, 200_000])
async def test_an_early_status_follows_data_at_the_window_edge(service: Service, size: int) -> None:
    first = frame(encode(bytes(size)))
    async with open_client(service) as client:
        id = client.start(b"Stream", first + frame(encode(b"abort")), end=False)
        for _ in range(5):
            await client.echo()
        if id not in client.closed:
            client.session.set_local_window_size(1 << 20, stream_id=id)
        assert await client.finish(id) == STATUS.code
        assert client.bodies[id] == first


async def test_closed_calls_return_their_share_of_the_connection_window(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "CONNECTION_WINDOW_BYTES", 100_000)
    async with open_client(service) as client:
        for _ in range(30):
            await client.finish(client.start(b"None", bytes(20_000)))
            id = client.start(b"Echo", frame(encode(bytes(20_000))))
            assert await client.finish(id) == StatusCode.OK


@pytest.mark.parametrize("seed", range(5))
async def test_interleaved_fragments_and_resets(service: Service, seed: int) -> None:
    rng = random.Random(seed)
    async with open_client(service) as client:
        sent = {
            client.start(b"Stream", b"", end=False): frame(encode(rng.randbytes(size))) * 3
            for size in range(0, 40, 5)
        }
        await client.echo()
        unsent = dict(sent)
        while unsent:
            id, size = rng.choice(list(unsent)), rng.randrange(1, 20)
            rest = unsent.pop(id)
            client.session.send_data(id, rest[:size], end_stream=size >= len(rest))
            client.writer.write(client.session.data_to_send())
            if rng.random() < 0.05:
                client.session.reset_stream(id)
                del sent[id]
            elif rest[size:]:
                unsent[id] = rest[size:]
            await asyncio.sleep(0)
        for id, body in sent.items():
            assert (await client.finish(id), client.bodies[id]) == (StatusCode.OK, body)


@pytest.mark.parametrize("greeting", [b"", b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"])
async def test_a_connection_without_a_handshake_is_closed(
    service: Service, greeting: bytes
) -> None:
    async with open_client(service, handshake_timeout_ms=20) as client:
        client.writer.write(greeting)
        await client.wait_closed()
        assert not service.started


@pytest.mark.slow
async def test_a_missed_keepalive_cancels_the_calls(service: Service) -> None:
    async with open_client(service, handshake_timeout_ms=500, keepalive_ms=20) as client:
        client.start(b"Echo", frame(encode(b"hang")))
        client.writer.write(client.session.data_to_send())
        await client.wait_closed()
        await until(lambda: service.cancelled, "the handler is cancelled")


@pytest.mark.slow
async def test_an_idle_connection_gets_goaway(service: Service) -> None:
    async with open_client(service, handshake_timeout_ms=500, idle_timeout_ms=1) as client:
        client.writer.write(client.session.data_to_send())
        client.session.receive_data(await client.reader.read())
        assert ngh2.GoAwayReceived in map(type, client.session.events())
