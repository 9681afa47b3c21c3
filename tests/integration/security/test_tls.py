"""TLS on a cluster's three ports, with the project's client, grpcio and the standard library."""

import asyncio
import json
import pickle
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

import grpc
import pytest
from clusters.secure_cluster import secure_cluster
from drivers.verified_load import VerifiedLoad
from processes.cluster_process import CLIENT_COMMAND, ClusterProcess, Program, until
from structlog.testing import capture_logs

from dynamo.config import SecurityConfig, TlsConfig, builtin
from dynamo.messages.kv import GET
from dynamo.wire import Callbacks, Hello, LinkSet, pack_message
from dynamo.wire.certificates import CertificateDirectory
from dynamo.wire.certificates.directory import CLUSTER_HOST
from dynamo.wire.handshake import RELAY_READY
from dynamo.wire.tls import Credentials
from dynamo_bench.harness.http import parse_values
from dynamo_client import Client, NoNodeAnswered, Tls, TlsFailed, connect, sync
from dynamo_node import LocalCluster
from dynamo_node.api.servers import run_servers
from dynamo_node.network import tls as node_tls
from dynamo_node.runtime.node import UNAUTHENTICATED_FRAME_BYTES
from dynamo_protos import kv_pb2, kv_pb2_grpc

pytestmark = pytest.mark.slow

TIMEOUT_MS = 15_000
EXPIRY = 'dynamo_tls_certificate_expiry_timestamp_seconds{certificate="node"}'


class TlsCluster(LocalCluster):
    """A cluster with TLS and no other protection. `mode` None means plaintext."""

    def __init__(self, path: Path, nodes: int, mode: str | None = "required") -> None:
        super().__init__(path=path, config=replace(builtin(nodes), partitions=16))
        self.certificates = CertificateDirectory(path / "certs")
        self.certificates.initialize(self.config.nodes)
        self.root = self.certificates.client_files()
        self.configure(mode)

    def configure(self, mode: str | None, **settings: str) -> None:
        """Set the TLS settings of the nodes that start from now on."""
        tls = mode and TlsConfig(mode, str(self.certificates.path), **settings)
        self.config = replace(self.config, security=SecurityConfig(tls=tls))

    def peer_links(self) -> list[bool]:
        """Return whether each end of a link between nodes is encrypted."""
        links = [item for name in self.names for item in self.node(name).links().items()]
        return [link.is_encrypted for source, link in links if isinstance(source, str)]


@pytest.fixture
async def single(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[TlsCluster]:
    """One node with all three listeners; the parameter holds TLS settings."""
    cluster = TlsCluster(tmp_path, 1)
    cluster.configure(**{"mode": "required", **getattr(request, "param", {})})
    async with cluster, run_servers(cluster.node("n1"), cluster.config.node("n1")):
        yield cluster


async def http(cluster: LocalCluster, tls: Tls | None, *paths: str, header: str = "") -> str:
    """Send the requests on one connection, `header` with the first, and return all that comes."""
    context = None
    if tls is not None:
        context = ssl.create_default_context(cafile=tls.ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if tls.cert:
            context.load_cert_chain(tls.cert, tls.key)
    port = cluster.config.node("n1").metrics_port
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    requests = "".join(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n" for path in paths)
    writer.write(requests.replace("\r\n", f"\r\n{header}\r\n", bool(header)).encode())
    try:
        return (await reader.read()).decode()
    finally:
        writer.transport.abort()


async def metrics(cluster: TlsCluster) -> dict[str, float]:
    return parse_values((await http(cluster, cluster.root, "/metrics")).partition("\r\n\r\n")[2])


async def grpc_put(cluster: LocalCluster, tls: Tls | None, value: bytes = b"v") -> list[bytes]:
    """Write a value through grpcio, and read it back."""
    target = f"127.0.0.1:{cluster.config.node('n1').grpc_port}"
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
    if tls is None:
        channel = grpc.aio.insecure_channel(target, options)
    else:
        pems = [file and Path(file).read_bytes() for file in (tls.ca, tls.key, tls.cert)]  # noqa: ASYNC240
        channel = grpc.aio.secure_channel(target, grpc.ssl_channel_credentials(*pems), options)
    async with channel:
        stub, key = kv_pb2_grpc.KVStub(channel), {"table": "session", "key": b"k"}
        await stub.Put(kv_pb2.PutRequest(**key, value=value), timeout=15)
        return list((await stub.Get(kv_pb2.GetRequest(**key), timeout=15)).values)


async def test_a_secure_cluster_serves_all_three_python_clients() -> None:
    value = bytes(range(256)) * 2000  # many TLS records
    async with LocalCluster(config=replace(builtin(3), partitions=16), secure=True) as cluster:
        options = {"tls": cluster.tls, "timeout_ms": TIMEOUT_MS}
        async with connect(cluster.seeds, **options) as db:
            await db.table("cart").put("alice", value, w=3)

        def read_blocking() -> bytes:
            with sync.connect(cluster.seeds, **options) as db:
                db.create_table("new", timeout_ms=TIMEOUT_MS)
                db.table("new").put("bob", value)
                return db.table("cart").get("alice").value

        assert await asyncio.to_thread(read_blocking) == value
        client = pickle.loads(pickle.dumps(Client(cluster.seeds, **options)))
        assert (await client.table("new").get("bob")).value == value
        await client.close()
        assert str(cluster.node("n1").links()["n2"].identity) == "node 'n2'"


async def test_the_environment_supplies_the_files(
    single: TlsCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, path in Tls(single.root.ca, single.root.cert).environment().items():
        monkeypatch.setenv(name, path)
    async with connect(single.seeds):
        assert [str(link.identity) for link in single.node("n1").links().values()] == [
            "client 'root'"
        ]
    with pytest.raises(NoNodeAnswered, match="requires TLS"):
        await connect(single.seeds, tls=False).__aenter__()


async def test_a_rejected_client_learns_the_cause(single: TlsCluster, tmp_path: Path) -> None:
    foreign = CertificateDirectory(tmp_path / "foreign")
    foreign.initialize([])
    ca, stranger = single.certificates.ca, foreign.client_files()
    for tls, cause in [
        (Tls(ca), "requires a client certificate"),
        (Tls(ca, stranger.cert), "rejected our certificate: it is not signed by a trusted CA"),
        (replace(single.root, ca=foreign.ca), "side's certificate is not signed by a trusted CA"),
        (single.certificates.create_client("old", days=-1), "rejected .* has expired"),
    ]:
        with pytest.raises(TlsFailed, match=cause):
            await connect(single.seeds, tls=tls, connect_timeout_ms=TIMEOUT_MS).__aenter__()


async def test_a_tls_client_never_falls_back_to_plaintext(tmp_path: Path) -> None:
    async with TlsCluster(tmp_path, 1, None) as cluster:
        with pytest.raises(TlsFailed, match="does not use TLS"):
            await connect(cluster.seeds, tls=cluster.root).__aenter__()


@pytest.mark.parametrize("mode", ["required", "optional"])
async def test_only_its_own_certificate_passes_as_a_node(tmp_path: Path, mode: str) -> None:
    cluster = TlsCluster(tmp_path, 3)
    cluster.configure(mode, client_certificates="optional")
    async with cluster, AsyncExitStack() as stack:
        hello, target = cluster.node("n1").hello(None), cluster.config.node("n3")
        await cluster.stop("n1")
        await until(lambda: not cluster.node("n3").is_linked("n1"), "n3 loses n1")
        callbacks = Callbacks(lambda _: hello, *[lambda *_: None] * 3)

        async def dial(tls: Tls) -> None:
            links = await stack.enter_async_context(LinkSet(callbacks, None, Credentials(tls)))
            await links.dial(target.address, target.port)

        for tls, held in [
            (cluster.certificates.create_client("n1"), "the certificate of client 'n1'"),
            (cluster.certificates.create_client(CLUSTER_HOST), "the certificate of client"),
            (cluster.certificates.node_files("n2"), "the certificate of node 'n2'"),
            (Tls(cluster.certificates.ca), "no certificate"),
        ]:
            with pytest.raises(ConnectionError, match=f"node 'n1' presented {held}"):
                await dial(tls)
            assert not cluster.node("n3").is_linked("n1")
        await dial(cluster.certificates.create_node("*"))
        assert cluster.node("n3").is_linked("n1")


async def test_large_frames_need_valid_credentials() -> None:
    def frame_of(size: int) -> bytes:
        return pack_message((GET, 1, 1000, 0, 1, bytes(size), b"", 0, False, False))

    received = []
    callbacks = Callbacks(
        lambda _: Hello("client", "test", b""),
        lambda *_: None,
        lambda link, messages: received.extend(messages),
        lambda *_: None,
    )
    async with secure_cluster() as cluster:
        port, eve = cluster.config.nodes[0].port, Credentials(cluster.client_tls("eve"))
        async with LinkSet(callbacks, None, eve) as links:
            refused, admitted = [await links.dial("127.0.0.1", port) for _ in range(2)]
            refused.send_packed(frame_of(UNAUTHENTICATED_FRAME_BYTES))
            await until(lambda: not refused.is_open, "the node closes the link")
            assert "over the maximum" in refused.reason
            await cluster.root.security.create_user("eve")
            for size in (1, UNAUTHENTICATED_FRAME_BYTES):
                received.clear()
                admitted.send_packed(frame_of(size))
                await until(lambda: received, "a response")
            assert admitted.is_open


async def test_a_relay_is_encrypted_on_both_legs(tmp_path: Path) -> None:
    async with TlsCluster(tmp_path, 2) as cluster:
        received = []
        callbacks = Callbacks(
            lambda _: Hello("client", "test", b"", relay_to="n2"),
            lambda *_: None,
            lambda link, messages: received.extend(messages),
            lambda *_: None,
        )
        async with LinkSet(callbacks, None, Credentials(cluster.root)) as links:
            await links.dial("127.0.0.1", cluster.config.node("n1").port)
            await until(lambda: received == [(RELAY_READY,)], "the relay opens")
            (relayed,) = [link for link in cluster.node("n2").links().values() if link.is_client]
            assert str(relayed.identity) == "node 'n1'"


async def test_grpc_and_http_need_a_client_certificate(single: TlsCluster) -> None:
    anonymous, value = Tls(single.certificates.ca), bytes(700_000)
    assert await grpc_put(single, single.root, value) == [value]
    with capture_logs() as logs:
        for tls in (anonymous, None):
            with pytest.raises(grpc.aio.AioRpcError) as raised:
                await grpc_put(single, tls)
            assert raised.value.code() == grpc.StatusCode.UNAVAILABLE
        await until(lambda: "sent no certificate" in str(logs), "the node logs the cause")
    assert EXPIRY in await metrics(single)
    assert (await http(single, anonymous, "/metrics")).startswith("HTTP/1.1 403")
    pipelined = await http(single, anonymous, "/health", "/metrics")
    assert pipelined.startswith("HTTP/1.1 200")
    assert "dynamo_" not in pipelined
    assert "400 Bad Request" in (refusal := await http(single, None, "/health"))
    assert "requires TLS" in refusal


@pytest.mark.parametrize("path", ["/metrics", "/console"])
async def test_a_failed_health_check_does_not_admit_the_next_request(
    single: TlsCluster, path: str
) -> None:
    """aiohttp rejects an unknown expectation before any middleware, and keeps the connection."""
    replies = await http(single, Tls(single.certificates.ca), "/health", path, header="Expect: x")
    assert replies.startswith("HTTP/1.1 417")
    assert "HTTP/1.1 200" not in replies


async def test_the_console_does_not_forward_a_proxys_token(single: TlsCluster) -> None:
    header = f"Authorization: Bearer {'x' * 900}"
    async with asyncio.timeout(60):
        while "1 / 1" not in (page := await http(single, single.root, "/console", header=header)):
            assert "access_key" not in page


@pytest.mark.parametrize("single", [{"mode": "optional"}], indirect=True)
async def test_optional_mode_takes_both_and_counts_plaintext(single: TlsCluster) -> None:
    for tls in (single.root, None):
        assert await grpc_put(single, tls) == [b"v"]
        assert (await http(single, tls, "/metrics")).startswith("HTTP/1.1 200")
    connections = single.node("n1").tls.credentials.connections
    await until(lambda: not connections, "the connections close")
    async with connect(single.seeds, tls=single.root), connect(single.seeds):
        assert (await metrics(single))["dynamo_tls_plaintext_connections"] == 1


async def test_renewed_files_are_loaded_and_broken_ones_are_not(single: TlsCluster) -> None:
    tls, files = single.node("n1").tls, single.certificates.node_files("n1")
    async with connect(single.seeds, tls=single.root, timeout_ms=TIMEOUT_MS) as db:
        (link,) = single.node("n1").links().values()
        before = (await metrics(single))[EXPIRY]
        files.cert.write_text("half written")
        tls.reload()
        during = await metrics(single)
        assert (during[EXPIRY], during["dynamo_tls_reload_failed"]) == (before, 1)
        single.certificates.create_node("n1", days=730, force=True)
        await until(lambda: not tls.reload_error, "the node notices the files by itself")
        after = await metrics(single)
        assert after[EXPIRY] - before == pytest.approx(365 * 86_400, abs=3600)
        await db.table("cart").put("alice", 1)
        assert link.is_open
    port = single.config.node("n1").port
    _, writer = await asyncio.open_connection(
        "127.0.0.1", port, ssl=Credentials(single.root).dial_context()
    )
    assert ssl.cert_time_to_seconds(writer.get_extra_info("peercert")["notAfter"]) == after[EXPIRY]
    writer.transport.abort()


async def test_replacing_the_ca_shuts_out_old_certificates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node_tls, "RELOAD_INTERVAL_S", 0.02)
    async with TlsCluster(tmp_path, 2) as cluster, AsyncExitStack() as stack:
        certificates, nodes = cluster.certificates, [cluster.node(name) for name in cluster.names]
        issued = certificates.create_client("leaked")
        old = Tls(issued.ca, issued.cert.rename(tmp_path / "a"), issued.key.rename(tmp_path / "b"))
        db, _ = [
            await stack.enter_async_context(connect(cluster.seeds, tls=tls, timeout_ms=TIMEOUT_MS))
            for tls in (cluster.root, old)
        ]

        def names() -> list[str]:
            return sorted(link.identity.name for node in nodes for link in node.links().values())

        await until(lambda: names().count("leaked") == 2, "both clients connect")
        certificates.create_ca(rotate=True)
        certificates.initialize(cluster.config.nodes, force=True)
        await until(lambda: all(len(n.tls.credentials.trusted) == 2 for n in nodes), "both CAs")
        assert names().count("leaked") == 2
        certificates.retire_old_cas()
        await until(lambda: names() == ["n1", "n2", "root", "root"], "only new certificates link")
        # Nodes count a link before the client does; unlike put, update waits for that.
        await db.table("cart").update("alice", lambda _: 1, w=2)


async def test_a_cluster_moves_to_tls_node_by_node_under_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with TlsCluster(tmp_path, 3, None) as cluster:

        async def roll(mode: str, load: VerifiedLoad) -> None:
            cluster.configure(mode)
            for name in ("n2", "n1", "n3"):  # Both a dialer and an acceptor meet an older peer.
                await cluster.stop(name)
                await load.progress(10)
                await cluster.start(name)
                await load.progress(10)
            await load.stop()

        async with VerifiedLoad(cluster.seeds, 2, TIMEOUT_MS) as plaintext_load:
            await roll("optional", plaintext_load)
        assert cluster.peer_links() == [True] * 6
        for name, path in cluster.root.environment().items():
            monkeypatch.setenv(name, path)
        async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
            assert await plaintext_load.verify(db)
            await db.drop_table("cart", timeout_ms=TIMEOUT_MS)  # The next load reuses the keys.
            await db.create_table("cart", timeout_ms=TIMEOUT_MS)
            async with VerifiedLoad(cluster.seeds, 2, TIMEOUT_MS) as tls_load:
                await roll("required", tls_load)
            assert await tls_load.verify(db)
        with pytest.raises(NoNodeAnswered, match="requires TLS"):
            await connect(cluster.seeds, tls=False).__aenter__()


@pytest.mark.integration
async def test_up_secure_prints_how_to_connect(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "my data", 1, "--secure") as cluster:
        await until(lambda: "Ctrl-C" in cluster.up.all_output(), "the banner")
        (export,) = [line for line in cluster.up.out if "export " in line]
        command = (*CLIENT_COMMAND, "--seeds", cluster.seeds, "--timeout-ms", str(TIMEOUT_MS))
        put = Program(
            "sh", "-c", f'{export}; "$@"', "-", *command, "--json", "put", "cart", "a", "b"
        )
        assert await put.ended() == 0, put.all_output()
        assert "context" in json.loads("".join(put.out))
