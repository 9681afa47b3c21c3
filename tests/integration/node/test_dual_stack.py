"""Every server answers both IP versions on either wildcard address, in a private network."""

import asyncio
import socket
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from prometheus_client import CollectorRegistry

from dynamo.toolkit.process.listening import accept_connections, bind_sockets
from dynamo.toolkit.process.ports import probe_port
from dynamo.wire import Callbacks, LinkSet
from dynamo.wire.rpc.listener import Listener
from dynamo.wire.rpc.options import GrpcOptions
from dynamo_bench.harness.network.namespaces import can_create_namespaces
from dynamo_ddb.http.server import HttpServer
from dynamo_node.api.http.server import start_metrics_http
from dynamo_shop.gateway.server import ListenOptions, listen
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.hosting.metrics import Metrics
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.tools.simulated.sink.mailbox import Mailbox
from dynamo_shop.tools.simulated.sink.server import smtp_server
from dynamo_shop.tools.simulated.sink.webhooks import receive_webhooks

pytestmark = [pytest.mark.integration, pytest.mark.long]


def ignore(*_: object) -> None:
    """A callback that no connection of this test needs."""


async def start_servers(stack: AsyncExitStack, host: str) -> dict[str, int]:
    """Return each server's port, which the kernel picks."""
    mailbox = Mailbox(Path(stack.enter_context(TemporaryDirectory())))
    links = await stack.enter_async_context(LinkSet(Callbacks(ignore, ignore, ignore, ignore)))
    http = await start_metrics_http(host, 0, CollectorRegistry, bool)
    stack.push_async_callback(http.stop)
    dynamodb = HttpServer(ignore)
    stack.push_async_callback(dynamodb.stop)
    gateway = Gateway(await stack.enter_async_context(Peers("127.0.0.1:1", {})))
    grpc = Listener(GrpcOptions())
    stack.push_async_callback(grpc.stop, 0)
    return {
        "native": await links.listen(host),
        "gRPC": grpc.bind(host, 0),
        "HTTP": http.port,
        "DynamoDB": await dynamodb.start(host, 0),
        "shop gateway": await stack.enter_async_context(listen(gateway, ListenOptions(host))),
        "shop metrics": stack.enter_context(Metrics().serve_http(host, 0)),
        "SMTP": (await stack.enter_async_context(await smtp_server(mailbox, host, 0))).port,
        "webhooks": stack.enter_context(receive_webhooks(mailbox, b"k" * 32, host, 0)),
    }


async def check_wildcard(wildcard: str, clients: list[str]) -> None:
    async with AsyncExitStack() as stack:
        for name, port in (await start_servers(stack, wildcard)).items():
            for client in clients:
                with socket.socket(socket.AF_INET6 if ":" in client else socket.AF_INET) as probe:
                    assert probe.connect_ex((client, port)) == 0, (name, wildcard, client)

    peers: asyncio.Queue[str] = asyncio.Queue()

    class Recorder(asyncio.Protocol):
        def connection_made(self, transport: asyncio.BaseTransport) -> None:
            peers.put_nowait(transport.get_extra_info("peername")[0])
            transport.close()

    async with await accept_connections(Recorder, wildcard, 0) as acceptor:
        for client in clients:
            with socket.create_connection((client, acceptor.port)):
                assert await peers.get() == client

    with bind_sockets(clients[-1], 0)[0] as taken, pytest.raises(OSError, match="in use"):
        probe_port(wildcard, taken.getsockname()[1])


def test_every_server_listens_on_both_ip_versions() -> None:
    if not can_create_namespaces():
        pytest.skip("needs root and network namespaces")
    subprocess.run(["unshare", "--net", sys.executable, __file__], check=True, timeout=120)


if __name__ == "__main__":
    assert not subprocess.check_output(["ip", "link", "show", "up"]), "run it in a new namespace"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for each in ("0.0.0.0", "::"):
        asyncio.run(check_wildcard(each, ["127.0.0.1", "::1"]))
    Path("/proc/sys/net/ipv6/conf/all/disable_ipv6").write_text("1")
    for each in ("0.0.0.0", "::"):
        asyncio.run(check_wildcard(each, ["127.0.0.1"]))
