"""deploy/edge/nginx.conf on a real nginx, in front of `dynamo-shop up`."""

import asyncio
import shutil
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import pytest
from deploy_files import ROOT
from timing.polling import eventually
from websockets.asyncio.client import connect

from dynamo.wire.certificates import CertificateDirectory
from dynamo_bench.shop.process import ShopProcess

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long, pytest.mark.external]

NGINX = shutil.which("nginx") or shutil.which("nginx", path="/usr/sbin")
PRODUCT, PASSWORD = "OLJCESPC7Z", "correct horse battery"


class Edge:
    def __init__(self, directory: Path, port: int) -> None:
        self.directory, self.port = directory, port
        self.tls = ssl.create_default_context(cafile=directory / "certs" / "ca.crt")

    def open_client(self, address: str = "127.0.0.1") -> httpx.AsyncClient:
        """Each loopback `address` has its own limits."""
        transport = httpx.AsyncHTTPTransport(verify=self.tls, local_address=address)
        url = f"https://127.0.0.1:{self.port}"
        return httpx.AsyncClient(transport=transport, base_url=url, timeout=60, trust_env=False)


def write_files(directory: Path, gateway: str, port: int) -> None:
    """Change only the addresses, and slow the clocks so that a busy machine reaches the limits."""
    config = (ROOT / "deploy/edge/nginx.conf").read_text()
    changes = {"127.0.0.1:7910": gateway, "listen 8443": f"listen 127.0.0.1:{port}"}
    changes |= {"listen [::]:8443 ssl;": ""}
    changes |= {"rate=50r/s": "rate=1r/m", "rate=30r/m": "rate=1r/m"}
    for old, new in (changes | {"body_timeout 10s": "body_timeout 5m"}).items():
        assert config.count(old) == 1
        config = config.replace(old, new)
    (directory / "nginx.conf").write_text(config)
    certificates = CertificateDirectory(directory / "certs")
    certificates.create_ca()
    certificates.create_node("edge")
    for suffix in ("crt", "key"):
        shutil.copy(directory / "certs" / f"node.edge.{suffix}", directory / f"tls.{suffix}")
    directory.chmod(0o755)  # under root, the workers run as another user


@asynccontextmanager
async def running_nginx(gateway: str) -> AsyncIterator[Edge]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    with TemporaryDirectory() as name:
        write_files(Path(name), gateway.removeprefix("http://"), port)
        nginx = await asyncio.create_subprocess_exec(
            str(NGINX), "-p", name, "-c", "nginx.conf", "-e", "stderr", "-g", "daemon off;"
        )

        async def is_listening() -> bool:
            assert nginx.returncode is None
            return (Path(name) / "nginx.pid").exists()

        try:
            await eventually(is_listening)
            yield Edge(Path(name), port)
        finally:
            if nginx.returncode is None:
                nginx.terminate()
            await nginx.wait()


async def check_caching(edge: Edge) -> None:
    async with edge.open_client() as ann, edge.open_client() as bob:
        first, second = [await client.get("/api/currencies") for client in (ann, bob)]
        assert [each.headers["x-cache"] for each in (first, second)] == ["MISS", "HIT"]
        assert second.json() == first.json()
        etag = {"if-none-match": first.headers["etag"]}
        assert (await bob.get("/api/currencies", headers=etag)).status_code == 304
        product = await ann.get(f"/api/products/{PRODUCT}")
        assert product.headers["surrogate-key"] == f"catalog product/{PRODUCT}"

        for client, email in ((ann, "ann@example.com"), (bob, "bob@example.com")):
            form, origin = {"email": email, "password": PASSWORD}, str(client.base_url).rstrip("/")
            response = await client.post("/register", data=form, headers={"origin": origin})
            assert "; Secure" in response.headers["set-cookie"]
            for path in ("/api/me", "/account", "/account"):
                response = await client.get(path)
                assert response.headers["x-cache"] == "MISS"
                assert email in response.text

    url = f"wss://127.0.0.1:{edge.port}/api/orders/o1/events"
    async with connect(url, ssl=edge.tls, proxy=None) as tracking:
        await tracking.wait_closed()
    assert tracking.close_code == 4401, "the gateway's own answer to a guest"


async def check_limits(edge: Edge) -> None:
    async with edge.open_client("127.0.0.2") as client:
        large, long = b" " * (257 << 10), "x" * 8200
        refused = [
            await client.post("/api/cart/items", content=large),
            await client.get("/api/currencies", params={"q": long}),
            await client.get("/api/currencies", headers={"x-long": long}),
        ]
        assert [each.status_code for each in refused] == [413, 414, 400]
        assert all("nginx" in each.text for each in refused)
        assert (await client.post("/api/admin/media", content=large)).status_code == 401

    async with edge.open_client("127.0.0.3") as client:
        forged = [{"x-forwarded-for": f"10.0.0.{n}"} for n in range(20)]
        logins = [await client.post("/api/auth/login", json=[], headers=each) for each in forged]
        assert logins[0].status_code != 429
        assert (logins[-1].status_code, "nginx" in logins[-1].text) == (429, True)
        statuses = Counter([(await client.get("/api/currencies")).status_code for _ in range(220)])
        assert statuses[200] > 150
        assert statuses[429] > 0

    async with edge.open_client("127.0.0.4") as client:
        assert (await client.get("/reset-password?token=secret")).status_code == 200
        await client.get("/healthz")  # the same worker has logged the previous request
    log = (edge.directory / "access.log").read_text()
    assert "/reset-password" in log
    assert "secret" not in log


async def check_slow_clients(edge: Edge) -> None:
    head = b"POST /cart HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\nExpect: 100-continue\r\n\r\n"

    async def start_upload(stack: AsyncExitStack) -> None:
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", edge.port, ssl=edge.tls, local_addr=("127.0.0.5", 0)
        )
        stack.callback(lambda: writer.transport.abort())  # a collected writer would close
        writer.write(head)
        assert b"100 Continue" in await reader.readline()

    async with AsyncExitStack() as stack, edge.open_client("127.0.0.5") as client:
        assert (await client.get("/api/currencies")).status_code == 200
        await asyncio.gather(*(start_upload(stack) for _ in range(100)))
        assert (await client.get("/api/currencies")).status_code == 429


async def check_outage(edge: Edge) -> None:
    addresses = cycle(f"127.0.1.{n}" for n in range(1, 255))

    async def is_served_stale() -> bool:
        async with edge.open_client(next(addresses)) as client:
            response = await client.get(f"/api/products/{PRODUCT}")
        assert response.status_code == 200
        return response.headers["x-cache"] == "STALE"

    await eventually(is_served_stale)
    async with edge.open_client() as client:
        assert (await client.get("/api/me")).status_code == 502


@pytest.mark.skipif(NGINX is None, reason="nginx is not installed")
async def test_edge_caches_only_public_responses_and_enforces_its_limits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("DYNAMO_TRUSTED_PROXY", "127.0.0.1")
    async with AsyncExitStack() as outer:
        async with ShopProcess() as shop:
            edge = await outer.enter_async_context(running_nginx(shop.facts["gateway"]))
            await check_caching(edge)
            await check_limits(edge)
            await check_slow_clients(edge)
        await check_outage(edge)
