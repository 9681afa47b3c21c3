"""No call is lost behind a real nginx while gRPC servers renew their connections and stop."""

import asyncio
import shutil
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import grpc.aio
import pytest
from google.protobuf.empty_pb2 import Empty
from processes.cluster_process import until

from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire.rpc.listener import Listener
from dynamo.wire.rpc.options import GrpcOptions

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long, pytest.mark.external]

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
CALLERS, CALLS_EACH, STOPS = 8, 250, 4
CONFIG = """
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    uwsgi_temp_path temp; scgi_temp_path temp;
    upstream servers { %s keepalive 16; }
    server {
        listen 127.0.0.1:%d http2;
        keepalive_requests 100000;
        location / { grpc_pass grpc://servers; }
    }
}
"""


async def echo(request: Empty, context: object) -> Empty:
    return request


def start_server() -> tuple[Listener, int]:
    server = Listener(GrpcOptions(connection_age_ms=100))
    method = grpc.unary_unary_rpc_method_handler(echo, Empty.FromString, Empty.SerializeToString)
    server.add_registered_method_handlers("test", {"Echo": method})
    port = server.bind("127.0.0.1", 0)
    server.serve()
    return server, port


@asynccontextmanager
async def running_nginx(directory: Path, ports: list[int]) -> AsyncIterator[str]:
    port, servers = reserve_port(), "".join(f"server 127.0.0.1:{each};" for each in ports)
    (directory / "nginx.conf").write_text(CONFIG % (servers, port))
    nginx = await asyncio.create_subprocess_exec(
        str(NGINX), "-p", directory, "-c", "nginx.conf", "-e", "stderr", "-g", "daemon off;"
    )
    try:
        await until((directory / "nginx.pid").exists, "nginx listens")
        yield f"127.0.0.1:{port}"
    finally:
        nginx.terminate()
        await nginx.wait()


@pytest.mark.skipif(NGINX is None, reason="needs nginx")
@pytest.mark.usefixtures("grpc_library")
async def test_no_call_is_lost(tmp_path: Path) -> None:
    servers, codes = dict(start_server() for _ in range(STOPS + 1)), Counter[str]()

    async def call(channel: grpc.aio.Channel) -> None:
        for _ in range(CALLS_EACH):
            codes[(await channel.unary_unary("/test/Echo")(b"", timeout=30).code()).name] += 1

    async def stop_servers() -> None:
        for number, server in enumerate(list(servers)[:STOPS], 1):
            share = CALLERS * CALLS_EACH * number // (STOPS + 1)
            await until(lambda share=share: codes.total() >= share, "more calls have ended")
            await server.stop(1)

    try:
        async with (
            running_nginx(tmp_path, list(servers.values())) as address,
            grpc.aio.insecure_channel(address) as channel,
        ):
            await asyncio.gather(stop_servers(), *(call(channel) for _ in range(CALLERS)))
    finally:
        await asyncio.gather(*(server.stop(0) for server in servers))
    assert codes == {"OK": CALLERS * CALLS_EACH}
