"""The HTTP server's framing, bounds and shutdown, with a handler that echoes the body."""

import asyncio
import gc
import re
import ssl
import weakref
from collections.abc import AsyncIterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from processes.cluster_process import until

from dynamo_ddb.clock import following_cluster_time
from dynamo_ddb.http import server
from dynamo_ddb.http.messages import Request, Response
from dynamo_ddb.http.tls import ServerCertificate


class Echo:
    def __init__(self) -> None:
        self.server = server.HttpServer(self._handle)
        self.has_request, self.may_respond = asyncio.Event(), asyncio.Event()
        self.may_respond.set()
        self.writers: list[asyncio.StreamWriter] = []
        self.port = 0

    async def _handle(self, request: Request) -> Response:
        self.has_request.set()
        await self.may_respond.wait()
        return Response(200, request.body)

    async def send(self, data: bytes) -> asyncio.StreamReader:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(data)
        self.writers.append(writer)
        return reader


@pytest.fixture
async def echo(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Echo]:
    monkeypatch.setattr(server, "_EXPIRY_INTERVAL_S", 0.01)
    running = Echo()
    running.port = await running.server.start("127.0.0.1", 0)
    yield running
    for writer in running.writers:
        writer.transport.abort()
    await running.server.stop()
    assert running.server.buffered_bytes == 0


def post(body: bytes, length: int | None = None, headers: bytes = b"") -> bytes:
    return b"POST / HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n%b" % (
        headers,
        length or len(body),
        body,
    )


async def receive(reader: asyncio.StreamReader) -> tuple[int, bytes]:
    async with asyncio.timeout(30):
        head = await reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"Content-Length: (\d+)", head)
        return int(head.split()[1]), await reader.readexactly(int(length[1]) if length else 0)


async def wait_until_closed(reader: asyncio.StreamReader) -> None:
    with suppress(ConnectionResetError):
        assert await asyncio.wait_for(reader.read(), 30) == b""


async def test_a_connection_leaves_no_task_behind(echo: Echo) -> None:
    before = asyncio.all_tasks()
    reader = await echo.send(post(b"one"))
    assert await receive(reader) == (200, b"one")
    echo.writers[0].write(post(b"two") + post(b"three"))
    assert [await receive(reader), await receive(reader)] == [(200, b"two"), (200, b"three")]
    echo.writers[0].close()
    await until(lambda: asyncio.all_tasks() <= before, "the connection's task has ended")


async def test_a_closed_connection_is_freed_without_a_collection(echo: Echo) -> None:
    assert await receive(await echo.send(post(b"one"))) == (200, b"one")
    (connection,) = map(weakref.ref, echo.server.connections)
    gc.disable()
    try:
        echo.writers[0].close()
        await until(lambda: connection() is None, "the connection is freed")
    finally:
        gc.enable()


async def test_pipelined_requests_are_answered_in_order_after_a_half_close(echo: Echo) -> None:
    chunked = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nb\r\n1\r\nc\r\n0\r\n\r\n"
    reader = await echo.send(post(b"a") + chunked + post(b"d"))
    echo.writers[0].write_eof()
    assert [(await receive(reader))[1] for _ in range(3)] == [b"a", b"bc", b"d"]
    await wait_until_closed(reader)


async def test_a_client_that_expects_100_is_told_to_continue(echo: Echo) -> None:
    reader = await echo.send(post(b"", 1, b"Expect: 100-continue\r\n"))
    assert await receive(reader) == (100, b"")
    echo.writers[0].write(b"a")
    assert await receive(reader) == (200, b"a")


@pytest.mark.parametrize(
    ("data", "status"),
    [
        pytest.param(b"\x16\x03\x01 not HTTP", 400, id="TLS"),
        pytest.param(post(b"a", headers=b"Transfer-Encoding: chunked\r\n"), 400, id="two lengths"),
        pytest.param(post(b"", server.BODY_BYTES_MAX + 1), 413, id="body"),
        pytest.param(b"POST / HTTP/1.1\r\nA: " + b"a" * server.HEAD_BYTES_MAX, 431, id="header"),
    ],
)
async def test_a_bad_request_is_refused_before_it_is_complete(
    echo: Echo, data: bytes, status: int
) -> None:
    reader = await echo.send(data)
    assert (await receive(reader))[0] == status
    await wait_until_closed(reader)
    assert not echo.has_request.is_set()


async def test_large_bodies_share_a_budget_that_small_ones_bypass(
    echo: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "BUFFERED_BYTES_MAX", 50_000)
    echo.may_respond.clear()
    first = await echo.send(post(bytes(50_000)))
    await echo.has_request.wait()
    assert (await receive(await echo.send(post(bytes(20_000)))))[0] == 503
    small = await echo.send(post(b"a"))
    echo.may_respond.set()
    assert [(await receive(each))[0] for each in (first, small)] == [200, 200]


async def test_a_new_connection_displaces_an_idle_one_but_not_a_busy_one(
    echo: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 1)
    idle = await echo.send(post(b"a"))
    await receive(idle)
    echo.has_request.clear()
    echo.may_respond.clear()
    busy = await echo.send(post(b"b"))
    await wait_until_closed(idle)
    await echo.has_request.wait()
    await wait_until_closed(await echo.send(b""))
    echo.may_respond.set()
    assert await receive(busy) == (200, b"b")


async def test_a_stalled_request_is_dropped(echo: Echo, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "TRANSFER_TIMEOUT_S", 0.01)
    await wait_until_closed(await echo.send(post(b"a", 2)))
    assert not echo.has_request.is_set()


async def test_a_client_that_does_not_read_loses_a_large_response(
    echo: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "UNSENT_BYTES_MAX", 1000)
    monkeypatch.setattr(server, "STALL_S", 0.01)
    await echo.send(post(bytes(server.BODY_BYTES_MAX)))
    await echo.has_request.wait()
    await until(lambda: not echo.server.connections, "the connection is closed", 20)


async def test_stopping_answers_the_request_in_progress(echo: Echo) -> None:
    idle = await echo.send(post(b"a"))
    await receive(idle)
    echo.has_request.clear()
    echo.may_respond.clear()
    busy = await echo.send(post(b"b"))
    await echo.has_request.wait()
    stopping = asyncio.create_task(echo.server.stop())
    await wait_until_closed(idle)
    echo.may_respond.set()
    assert await receive(busy) == (200, b"b")
    await stopping


H2C = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"


@pytest.mark.parametrize("piece_bytes", [1, 40, 1000])
async def test_an_offer_to_upgrade_is_ignored(echo: Echo, piece_bytes: int) -> None:
    chunked = b"POST / HTTP/1.1\r\n%bTransfer-Encoding: chunked\r\n\r\n1\r\nb\r\n0\r\n\r\n" % H2C
    embedded = post(b"only a body")
    data = post(embedded, headers=H2C) + b"GET / HTTP/1.1\r\n%b\r\n" % H2C + chunked
    data += post(b"c") + post(b"d", headers=H2C + b"Connection: close\r\n")
    reader = await echo.send(b"")
    for start in range(0, len(data), piece_bytes):
        echo.writers[0].write(data[start : start + piece_bytes])
        await asyncio.sleep(0)
    for body in (embedded, b"", b"b", b"c", b"d"):
        assert await receive(reader) == (200, body)
    await wait_until_closed(reader)


@pytest.mark.parametrize("data", [post(b"a"), b"not HTTP\r\n", b"CONNECT a:1 HTTP/1.1\r\n\r\n"])
async def test_every_response_has_the_current_cluster_time(echo: Echo, data: bytes) -> None:
    async def read_dates(time_ms: int) -> list[str]:
        with following_cluster_time(SimpleNamespace(time_ms=lambda: time_ms)):
            head = await (await echo.send(data)).readuntil(b"\r\n\r\n")
        return re.findall(r"\r\nDate: (.*)\r\n", head.decode())

    assert await read_dates(946_684_799_999) == ["Fri, 31 Dec 1999 23:59:59 GMT"]
    assert await read_dates(946_684_800_000) == ["Sat, 01 Jan 2000 00:00:00 GMT"]


@pytest.mark.slow
async def test_a_certificate_is_replaced_by_one_with_another_key_type(tmp_path: Path) -> None:
    def issue(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> str:
        name, now = x509.Name.from_rfc4514_string("CN=gateway"), datetime.now(UTC)
        builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now, now)
        pem = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
        file.write_bytes(pem + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return pem.decode()

    file = tmp_path / "gateway.pem"
    issue(ec.generate_private_key(ec.SECP256R1()))
    certificate, running = ServerCertificate(file, None), Echo().server
    address = "127.0.0.1", await running.start("127.0.0.1", 0, certificate.context)
    try:
        for key in (rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP384R1())):
            issued = issue(key)
            certificate.reload()
            assert await asyncio.to_thread(ssl.get_server_certificate, address) == issued
    finally:
        await running.stop()
