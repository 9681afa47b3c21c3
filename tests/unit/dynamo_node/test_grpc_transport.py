"""The gRPC transport, on each of its two libraries."""

import asyncio
import gzip
import random
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import accumulate
from typing import Any

import grpc
import grpc.aio
import ngh2
import pytest
import pytest_asyncio
from google.protobuf.wrappers_pb2 import BytesValue
from grpc import Compression, StatusCode
from processes.cluster_process import until

from dynamo.errors import InvalidRequest
from dynamo.wire.rpc.encoding import PREFIX, CallAborted
from dynamo.wire.rpc.grpcio.frames import FrameScanner
from dynamo.wire.rpc.listener import Listener
from dynamo.wire.rpc.nghttp2 import connection
from dynamo.wire.rpc.options import GrpcOptions
from dynamo_node.api.grpc.errors import render_status

pytestmark = pytest.mark.usefixtures("grpc_library")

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
        server.add_registered_method_handlers("test", methods)
        server.add_registered_method_handlers("grpc.test", methods)


def encode(value: bytes) -> bytes:
    return BytesValue(value=value).SerializeToString()


def frame(message: bytes, is_compressed: bool = False) -> bytes:
    return PREFIX.pack(is_compressed, len(message)) + message


@pytest.fixture
def service() -> Service:
    return Service()


@pytest_asyncio.fixture
async def channel(service: Service) -> AsyncIterator[Any]:
    service.add_to(server := Listener(GrpcOptions(message_bytes_max=LIMIT_BYTES)))
    port = server.bind("127.0.0.1", 0)
    server.serve()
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
    assert await echo(b"\xff").code() == StatusCode.INTERNAL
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
        self.listener: Listener
        self.session = ngh2.Connection(
            ngh2.Role.CLIENT, ngh2.Configuration(auto_window_update=False)
        )
        self.session.initiate_connection()
        self.session.set_local_window_size(1 << 30)
        self.bodies: dict[int, bytes] = {}
        self.statuses: dict[int, bytes | None] = {}
        self.http_statuses: dict[int, bytes | None] = {}
        self.closed: set[int] = set()

    def start(self, method: bytes, body: bytes, extra: Any = (), *, end: bool = True) -> int:
        headers = {
            b":method": b"POST",
            b":scheme": b"http",
            b":authority": b"localhost",
            b":path": b"/test/" + method,
            b"content-type": b"application/grpc",
            b"te": b"trailers",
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
                    self.http_statuses.setdefault(
                        event.stream_id, dict(event.headers).get(b":status")
                    )
                elif isinstance(event, ngh2.StreamClosed):
                    self.closed.add(event.stream_id)
        return {b"%d" % code.value[0]: code for code in StatusCode}.get(self.statuses.get(id))

    async def echo(self) -> StatusCode | None:
        return await self.finish(self.start(b"Echo", frame(b"")))

    async def read_frame(self, kind: int) -> bytes:
        """Return the payload of the next frame of a kind, bypassing the session."""
        while True:
            header = await self.reader.readexactly(9)
            payload = await self.reader.readexactly(int.from_bytes(header[:3]))
            if header[3] == kind:
                return payload

    async def wait_closed(self) -> None:
        with suppress(ConnectionError):
            await self.reader.read()


@asynccontextmanager
async def open_client(service: Service, **options: int) -> AsyncIterator[FrameClient]:
    service.add_to(listener := Listener(GrpcOptions(**options)))
    port = listener.bind("127.0.0.1", 0)
    listener.serve()
    client = FrameClient(*await asyncio.open_connection("127.0.0.1", port))
    client.listener = listener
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
        (b"", {}, StatusCode.UNIMPLEMENTED),
        (frame(b"") * 2, {}, StatusCode.UNIMPLEMENTED),
        (PREFIX.pack(0, 0xFFFFFFFF), {}, StatusCode.RESOURCE_EXHAUSTED),
        (frame(b"abc", True), {}, StatusCode.INTERNAL),
        (frame(b"abc", True), GZIP, StatusCode.INTERNAL),
        (frame(gzip.compress(b"abc", mtime=0)[:-3], True), GZIP, StatusCode.INTERNAL),
        (frame(b""), {b"grpc-timeout": b"soon"}, StatusCode.INTERNAL),
        (frame(b""), {b"grpc-timeout": b"99999999H"}, StatusCode.OK),
        (frame(b""), {b"content-type": b"application/grpc+proto"}, StatusCode.OK),
        (frame(encode(b"hang")), {b"grpc-timeout": b"5m"}, StatusCode.DEADLINE_EXCEEDED),
    ],
)
async def test_an_unusual_request_leaves_the_connection_usable(
    service: Service,
    grpc_library: str,
    body: bytes,
    headers: dict[bytes, bytes],
    status: StatusCode,
) -> None:
    async with open_client(service, calls_max=1, other_calls_max=0) as client:
        answer = await client.finish(client.start(b"Echo", body, headers))
        assert answer == status
        async with asyncio.timeout(30):  # grpcio sends some statuses before the call has ended
            while (echoed := await client.echo()) == StatusCode.RESOURCE_EXHAUSTED:
                pass
        assert echoed == StatusCode.OK


PAGE = {b"content-type": b"text/plain", b"origin": b"https://example.com"}


@pytest.mark.parametrize(
    ("body", "headers", "specified", "of_grpcio"),
    [
        (PREFIX.pack(2, 0), {}, "200 INTERNAL", "200 OK"),
        (frame(b"abc")[:-1], {}, "200 INTERNAL", "200 UNIMPLEMENTED"),
        (frame(b"abc", True), {b"grpc-encoding": b"snappy"}, "200 UNIMPLEMENTED", "200 INTERNAL"),
        (frame(b""), {b"content-type": b"application/grpc-web"}, "415 INTERNAL", "200 OK"),
        (frame(b""), PAGE, "415 INTERNAL", "200 INTERNAL"),
        (frame(b""), {b":method": b"GET"}, "405 INTERNAL", "reset"),
    ],
)
async def test_a_malformed_request_that_grpcio_answers_in_its_own_way(
    service: Service,
    grpc_library: str,
    body: bytes,
    headers: dict[bytes, bytes],
    specified: str,
    of_grpcio: str,
) -> None:
    async with open_client(service) as client:
        status = await client.finish(id := client.start(b"Echo", body, headers))
        answer = f"{int(client.http_statuses[id] or 0)} {status.name}" if status else "reset"
        expected = of_grpcio if grpc_library == "grpcio" else specified
        assert answer == expected
        assert service.started == (status == StatusCode.OK)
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
        assert await client.read_frame(GOAWAY) == NO_LAST_STREAM + NO_ERROR


DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
NO_LAST_STREAM, NO_ERROR = (2**31 - 1).to_bytes(4), bytes(4)


def encode_frame(kind: int, payload: bytes, flags: int = 0, stream: int = 0) -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["stop", "age"])
async def test_a_call_that_crosses_the_first_goaway_is_served(
    service: Service, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("listener", "nghttp2.connection", "grpcio.relay"):
        monkeypatch.setattr(f"dynamo.wire.rpc.{module}.ROUND_TRIP_S", 60)
    async with open_client(service, connection_age_ms=200 * (cause == "age")) as client:
        client.writer.write(client.session.data_to_send() + encode_frame(SETTINGS, b"", flags=1))
        await client.read_frame(SETTINGS)
        stopping = asyncio.create_task(client.listener.stop(15)) if cause == "stop" else None
        assert (await client.read_frame(GOAWAY))[:8] == NO_LAST_STREAM + NO_ERROR
        ping = await client.read_frame(PING)
        id = client.start(b"Echo", message := frame(encode(b"in transit")))
        client.writer.write(client.session.data_to_send())
        assert await client.read_frame(DATA) == message
        client.writer.write(encode_frame(PING, ping, flags=1))
        if stopping is None or client.listener.server == "ngh2":
            assert (await client.read_frame(GOAWAY))[:8] == id.to_bytes(4) + NO_ERROR
        client.writer.close()
        if stopping is not None:
            await stopping


@pytest.mark.slow
async def test_a_client_that_ignores_goaway_does_not_block_the_stop(service: Service) -> None:
    async with open_client(service) as client:
        await client.echo()
        await client.listener.stop(0.01)
        assert (await client.read_frame(GOAWAY))[:4] == NO_LAST_STREAM
        await client.wait_closed()


PROTOCOL_ERROR, FLOW_CONTROL_ERROR, FRAME_SIZE_ERROR, COMPRESSION_ERROR = 1, 3, 6, 9


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (encode_frame(DATA, b"a"), PROTOCOL_ERROR),
        (encode_frame(PING, b"short"), FRAME_SIZE_ERROR),
        (encode_frame(PING, bytes(8), stream=1), PROTOCOL_ERROR),
        (encode_frame(SETTINGS, b"odd"), FRAME_SIZE_ERROR),
        (encode_frame(SETTINGS, b"\0\4\xff\xff\xff\xff"), FLOW_CONTROL_ERROR),
        (encode_frame(WINDOW_UPDATE, bytes(4)), PROTOCOL_ERROR),
        (encode_frame(WINDOW_UPDATE, NO_LAST_STREAM), FLOW_CONTROL_ERROR),
        (encode_frame(RST_STREAM, bytes(4), stream=9), PROTOCOL_ERROR),
        (encode_frame(HEADERS, b"\x83", flags=4, stream=2), PROTOCOL_ERROR),
        (encode_frame(HEADERS, b"\x80", flags=4, stream=1), COMPRESSION_ERROR),
        (encode_frame(HEADERS, b"", stream=1) + encode_frame(PING, bytes(8)), PROTOCOL_ERROR),
        (encode_frame(HEADERS, bytes(16_385), flags=4, stream=1), FRAME_SIZE_ERROR),
    ],
    ids=lambda value: value[:14].hex() if isinstance(value, bytes) else value,
)
@pytest.mark.parametrize("grpc_library", ["ngh2"], indirect=True)
async def test_a_violation_of_http2_gets_goaway_with_its_code(
    service: Service, data: bytes, code: int
) -> None:
    async with open_client(service) as client:
        client.writer.write(client.session.data_to_send() + data)
        assert int.from_bytes((await client.read_frame(GOAWAY))[4:8]) == code
        await client.wait_closed()


@pytest.mark.parametrize("path", [b"/test/Echo", b"/grpc.test/Echo"])
async def test_a_large_message_needs_credentials(service: Service, path: bytes) -> None:
    def refuse(call: object) -> None:
        raise CallAborted(StatusCode.UNAUTHENTICATED, "no credentials")

    async with open_client(service) as client:
        client.listener.authenticate = refuse
        id = client.start(b"", frame(encode(bytes(8 << 20))), {b":path": path})
        with suppress(AssertionError, ConnectionError):  # The relay closes the connection.
            await client.finish(id)
        assert (client.statuses.get(id, b"16"), service.started) == (b"16", 0)


@pytest.mark.parametrize("piece_bytes", [1, 4, 9, 10, 23])
@pytest.mark.parametrize("grpc_library", ["grpcio"], indirect=True)
def test_the_relay_inserts_goaway_only_between_frames(piece_bytes: int) -> None:
    block = encode_frame(HEADERS, b"ab") + encode_frame(9, b"c", flags=4)
    parts = [encode_frame(SETTINGS, b""), block, encode_frame(DATA, bytes([GOAWAY]) * 30)] * 9
    ends, data = set(accumulate(map(len, parts))), b"".join(parts)
    scanner = FrameScanner()
    assert not scanner.is_between_frames
    for start in range(0, len(data), piece_bytes):
        scanner.feed(piece := data[start : start + piece_bytes])
        assert (scanner.is_between_frames, scanner.has_goaway) == (
            start + len(piece) in ends,
            False,
        )
    scanner.feed(encode_frame(GOAWAY, bytes(8)))
    assert scanner.has_goaway


@pytest.mark.parametrize("grpc_library", ["ngh2"], indirect=True)
async def test_grpcio_serves_when_ngh2_is_absent(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "ngh2", None)
    for setting in ("ngh2", "nginx"):
        monkeypatch.setenv("DYNAMO_GRPC_SERVER", setting)
        with pytest.raises(InvalidRequest, match=f"DYNAMO_GRPC_SERVER.*{setting}"):
            Listener(GrpcOptions())
    monkeypatch.delenv("DYNAMO_GRPC_SERVER")
    async with open_client(service) as client:
        assert (client.listener.server, await client.echo()) == ("grpcio", StatusCode.OK)
