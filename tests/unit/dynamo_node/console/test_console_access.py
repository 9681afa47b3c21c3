"""The clients that a console serves without authorization."""

from dataclasses import replace

import pytest
from drivers.served_console import serve_console

from dynamo.config import ConfigError, ConsoleConfig, SecurityConfig, builtin
from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.api.console.access import is_same_host
from dynamo_node.config.loader import parse
from dynamo_node.config.renderer import render

pytestmark = pytest.mark.slow

PROXIED = {"X-Forwarded-For": "192.0.2.7"}
ITEM = "/console/keys?table=cart&key=alice"


def build_cluster(**console: object) -> LocalCluster:
    security = SecurityConfig(console=ConsoleConfig(**console))
    return LocalCluster(config=replace(builtin(1), security=security))


@pytest.mark.parametrize(
    ("access", "overview", "keys"),
    [("local", 403, 403), ("status", 200, 403), ("open", 200, 200), ("disabled", 404, 404)],
)
async def test_what_other_hosts_see(access: str, overview: int, keys: int) -> None:
    async with build_cluster(access=access) as cluster, serve_console(cluster) as console:
        async with connect(cluster.seeds) as db:
            await db.table("cart").put("alice", "canary")
            while not (await db.status())["nodes"]["n1"]["hottest"]:
                await db.table("cart").get("alice")
        assert (await console.get("/console", headers=PROXIED)).status == overview
        item = await console.get(ITEM, headers=PROXIED)
        assert (item.status, "canary" in item.html) == (keys, keys == 200)
        tables = await console.get("/console/tables", headers=PROXIED)
        assert "alice" not in tables.html or keys == 200
        load = await console.get("/console/load", headers=PROXIED)
        assert not ("alice" in load.html or "python" in load.html) or keys == 200
        assert ("canary" in (await console.get(ITEM)).html) == (access != "disabled")
        assert (await console.get("/metrics", headers=PROXIED)).status == 200


@pytest.mark.parametrize(
    ("peer", "own", "expected"),
    [("127.0.0.1", "127.0.0.2", True), ("192.0.2.1",) * 2 + (True,), ("192.0.2.7", "::1", False)],
)
def test_same_host(peer: str, own: str, expected: bool) -> None:
    assert is_same_host(peer, own) == expected


async def test_other_sites_and_unknown_names_are_refused() -> None:
    link = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}
    cases = [
        ({"Host": "localhost:8080"}, 200),
        ({"Host": "[::1]:8080"}, 200),
        ({"Host": "DB.internal"}, 200),
        ({"Host": "rebound.example"}, 421),
        ({"Host": "localhost.example"}, 421),
        ({"Host": "127.0.0.1.example"}, 421),
        ({"Host": "[::1"}, 421),
        (link, 200),
        ({**link, "Sec-Fetch-Dest": "iframe"}, 403),
        ({"Sec-Fetch-Site": "same-site", "Sec-Fetch-Dest": "empty"}, 403),
        ({"Origin": "http://other.example"}, 403),
    ]
    async with build_cluster(hosts=["db.internal"]) as cluster, serve_console(cluster) as console:
        for headers, status in cases:
            assert (await console.get("/console/keys", headers=headers)).status == status, headers


def test_settings_survive_rendering_and_are_validated() -> None:
    console = ConsoleConfig("status", ("db.internal",))
    config = replace(builtin(1), security=SecurityConfig(console=console))
    assert parse(render(config)) == config
    for wrong in ("{access: off}", "{hosts: db.internal}", "{hosts: ['db:7600']}"):
        with pytest.raises(ConfigError, match=r"security\.console"):
            parse(render(builtin(1)) + f"security: {{console: {wrong}}}\n")
