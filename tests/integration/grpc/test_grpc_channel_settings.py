"""The gRPC guide's channels against echo servers, which fail exactly when a test needs it."""

import runpy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest
from drivers.grpc_examples import EXAMPLES, LANGUAGES, TIMEOUT_S, CallFailed, Example, build_example

from dynamo.wire.certificates import CertificateDirectory
from dynamo.wire.certificates.directory import CLUSTER_HOST
from dynamo.wire.rpc.options import GrpcOptions
from dynamo.wire.tls import Tls
from dynamo_protos.kv_pb2 import PutRequest

pytestmark = [pytest.mark.slow, pytest.mark.integration]

MESSAGE_BYTES_MAX = GrpcOptions().message_bytes_max
REQUEST = PutRequest(table="cart").SerializeToString()


@pytest.fixture(params=LANGUAGES)
def example(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Example:
    return build_example(request.param, tmp_path_factory.getbasetemp())


@pytest.fixture
def certificates(tmp_path: Path) -> CertificateDirectory:
    directory = CertificateDirectory(tmp_path / "certs")
    directory.initialize([])
    return directory


def load_server_credentials(files: Tls) -> grpc.ServerCredentials:
    pair = Path(files.key).read_bytes(), Path(files.cert).read_bytes()
    return grpc.ssl_server_credentials([pair])


@asynccontextmanager
async def serve_echo(host: str, files: Tls, *, fails_once: bool = False) -> AsyncIterator[str]:
    """Serve `KV/Put` and yield the address. `fails_once` fails each request's first attempt."""
    seen: set[bytes] = set()

    async def echo(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        if context.time_remaining() < 2:  # A node would fail the items of a large batch.
            await context.abort(grpc.StatusCode.ABORTED, "the attempt lacks the call's deadline")
        if fails_once and request not in seen:
            seen.add(request)
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the first attempt fails")
        return request

    methods = {"Put": grpc.unary_unary_rpc_method_handler(echo)}
    server = grpc.aio.server(
        handlers=[grpc.method_handlers_generic_handler("dynamo.v1.KV", methods)],
        options=[
            ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
            ("grpc.http2.max_ping_strikes", 0),
        ],
    )
    port = server.add_secure_port(f"{host}:0", load_server_credentials(files))
    await server.start()
    try:
        yield f"{host}:{port}"
    finally:
        await server.stop(None)


@pytest.fixture
async def nodes(certificates: CertificateDirectory) -> AsyncIterator[str]:
    """Two addresses, of which the first is down."""
    async with serve_echo("127.0.0.2", certificates.create_node("n1", ["127.0.0.2"])) as first:
        pass
    async with serve_echo("127.0.0.3", certificates.create_node("n2", ["127.0.0.3"])) as second:
        yield f"{first},{second}"


async def test_a_channel_opens_while_its_first_node_is_down(
    example: Example, certificates: CertificateDirectory, nodes: str
) -> None:
    async with example.connect(nodes, Tls(certificates.ca).environment()) as sender:
        assert await sender.call("Put", REQUEST) == [REQUEST]


async def test_region_channels_use_tls(certificates: CertificateDirectory, nodes: str) -> None:
    open_channels = runpy.run_path(str(EXAMPLES / "grpc_regions.py"))["RegionChannels"]
    credentials = grpc.ssl_channel_credentials(certificates.ca.read_bytes())
    async with open_channels(nodes, credentials=credentials).pick() as channel:
        assert await channel.unary_unary("/dynamo.v1.KV/Put")(REQUEST, timeout=TIMEOUT_S) == REQUEST


async def test_concurrent_messages_of_the_largest_size_are_retried(
    example: Example, certificates: CertificateDirectory
) -> None:
    values = [byte * (MESSAGE_BYTES_MAX - 5) for byte in (b"a", b"b")]
    requests = [PutRequest(value=value).SerializeToString() for value in values]
    assert len(requests[0]) == MESSAGE_BYTES_MAX
    async with (
        serve_echo("127.0.0.2", certificates.create_node("*"), fails_once=True) as node,
        example.connect(node, Tls(certificates.ca).environment()) as sender,
    ):
        responses = await sender.call("Put", *requests)
    assert [*map(hash, responses)] == [*map(hash, requests)]


async def test_neither_a_client_nor_another_cluster_passes_as_a_node(
    example: Example, certificates: CertificateDirectory, tmp_path: Path
) -> None:
    other = CertificateDirectory(tmp_path / "other")
    other.create_ca()
    async with (
        # Some libraries take the common name as a host name, so only the key usage stops this one.
        serve_echo("127.0.0.2", certificates.create_client(CLUSTER_HOST)) as client,
        serve_echo("127.0.0.3", other.create_node("n1", ["127.0.0.3"])) as stranger,
        example.connect(f"{client},{stranger}", Tls(certificates.ca).environment()) as sender,
    ):
        with pytest.raises(CallFailed, match=r"(?is)^UNAVAILABLE.*certificate"):
            await sender.call("Put", REQUEST)
