"""Whom the console serves: a client at another address, and a user whose sign-in has ended."""

import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from http.cookies import SimpleCookie
from pathlib import Path

import aiohttp
import pytest
from drivers.served_console import ConsoleClient, serve_console
from processes.cluster_process import ClusterProcess

from dynamo.config import ConsoleConfig, SecurityConfig, builtin
from dynamo_bench.harness.network.namespaces import NamespaceError, own_network, run_ip
from dynamo_client import Tls, connect
from dynamo_node import LocalCluster
from dynamo_node.api.console import sessions

pytestmark = [pytest.mark.integration, pytest.mark.slow]

NODE_HOST = "192.0.2.1"
OTHER_HOST = "192.0.2.7"
ITEM = "/console/keys?table=cart&key=alice"
SAME_ORIGIN = {"Sec-Fetch-Site": "same-origin"}
CONFIG = replace(builtin(1), partitions=16)


@pytest.fixture
def two_addresses() -> Iterator[None]:
    """Run the test in a network namespace whose two addresses do not count as loopback."""
    with ExitStack() as stack:
        try:
            stack.enter_context(own_network())
        except (NamespaceError, FileNotFoundError) as error:
            pytest.skip(f"needs root, `ip` and network namespaces: {error}")
        run_ip([f"address add {address}/32 dev lo" for address in (NODE_HOST, OTHER_HOST)])
        yield


@asynccontextmanager
async def open_console(
    origin: str, *, source: str = "127.0.0.1", ca: str | Path | None = None
) -> AsyncIterator[ConsoleClient]:
    context = ssl.create_default_context(cafile=ca) if ca else True
    connector = aiohttp.TCPConnector(local_addr=(source, 0), ssl=context, force_close=True)
    cookies = aiohttp.DummyCookieJar()
    async with aiohttp.ClientSession(connector=connector, cookie_jar=cookies) as session:
        yield ConsoleClient(session, origin)


async def sign_in(console: ConsoleClient, key: str) -> dict[str, str]:
    """Return the header that carries the new session. A key takes a moment to reach every node."""
    await console.get("/console", lambda page: page.status == 200, headers=build_bearer(key))
    form = {"access_key": key}
    response = await console.request("POST", "/console", data=form, headers=SAME_ORIGIN)
    (cookie,) = SimpleCookie(response.headers["Set-Cookie"]).values()
    return {"Cookie": f"{cookie.key}={cookie.value}"}


def build_bearer(key: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {key}"}


async def is_signed_in(console: ConsoleClient, cookie: dict[str, str]) -> bool:
    page = await console.get("/console", headers=cookie)
    assert ("User ann" if page.status == 200 else "Access key") in page.text()
    return page.status == 200


@pytest.mark.usefixtures("two_addresses")
@pytest.mark.parametrize(
    ("access", "overview", "keys"), [("local", 403, 403), ("status", 200, 403), ("open", 200, 200)]
)
async def test_what_another_host_sees(access: str, overview: int, keys: int) -> None:
    security = SecurityConfig(console=ConsoleConfig(access))
    cluster = LocalCluster(config=replace(CONFIG, security=security))
    node = replace(cluster.config.nodes[0], address=NODE_HOST)
    cluster.config = replace(cluster.config, nodes=(node,))
    async with (
        cluster,
        connect(cluster.seeds) as db,
        serve_console(cluster) as own,
        open_console(own.origin, source=OTHER_HOST) as other,
    ):
        await db.table("cart").put("alice", "canary")
        assert "canary" in (await own.get(ITEM)).html
        assert (await other.get("/console")).status == overview
        for headers in {}, {"Host": "localhost", "X-Forwarded-For": "127.0.0.1"}:
            item = await other.get(ITEM, headers=headers)
            assert (item.status, "canary" in item.html) == (keys, keys == 200)
        assert (await other.get("/metrics")).status == 200


async def test_each_way_to_end_a_sign_in_ends_no_other(tmp_path: Path) -> None:
    async with ClusterProcess(tmp_path / "data", 1, "--secure") as cluster:
        certificates = cluster.data / "certs"
        tls = Tls(certificates / "ca.crt", certificates / "client.root.crt")
        origin = f"https://127.0.0.1:{cluster.facts['nodes'][0]['metrics_port']}"
        async with open_console(origin, ca=tls.ca) as console:
            async with connect(cluster.seeds, tls=tls) as db:
                await db.security.create_user("ann")
                key = await db.security.create_key("ann")
                old_key = await db.security.create_key("ann")
                leaving = await sign_in(console, key.reveal())
                revoked = await sign_in(console, old_key.reveal())
                staying = await sign_in(console, key.reveal())

                assert await is_signed_in(console, leaving)
                await console.request("POST", "/console/sign-out", headers=leaving | SAME_ORIGIN)
                assert not await is_signed_in(console, leaving)

                assert await is_signed_in(console, revoked)
                await db.security.revoke_key(old_key)
                assert not await is_signed_in(console, revoked)

            assert await is_signed_in(console, staying)
            await cluster.until_serving(not_by=cluster.kill("n1"))
            assert not await is_signed_in(console, staying)
            assert await is_signed_in(console, await sign_in(console, key.reveal()))


async def test_a_sign_in_expires_and_is_valid_on_one_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async with (
        LocalCluster(config=replace(builtin(2), partitions=16), secure=True) as cluster,
        connect(cluster.seeds, tls=cluster.tls) as db,
        serve_console(cluster, "n1") as first,
        serve_console(cluster, "n2") as second,
    ):
        await db.security.create_user("ann")
        key = (await db.security.create_key("ann")).reveal()
        cookie = await sign_in(first, key)
        token = cookie["Cookie"].partition("=")[2]
        name = (await sign_in(second, key))["Cookie"].partition("=")[0]
        assert not await is_signed_in(second, {"Cookie": f"{name}={token}"})

        monkeypatch.setattr(sessions, "SESSION_S", 0)
        assert not await is_signed_in(first, await sign_in(first, key))
        assert await is_signed_in(first, cookie)
