"""`dynamo-node up --regions --secure`: replication, isolation and a restart."""

import asyncio
import json
import ssl
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from processes.cluster_process import DEADLINE_S, ClusterProcess, run
from timing.polling import pause

from dynamo_client import AccessDenied, Tls, connect

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.long]

CANARY = "a value that no disk may show"
TIMEOUTS = {"timeout_ms": 10_000, "connect_timeout_ms": 10_000}


class Site:
    """What a user in the last region, ap, can reach."""

    def __init__(self, cluster: ClusterProcess) -> None:
        self.seeds = ",".join(cluster.seeds.split(",")[-2:])
        self._http_port = cluster.port + 200 + len(cluster.names) - 1
        self._ca, self._cert = (cluster.data / "certs" / at for at in ("ca.crt", "client.root.crt"))
        self.root, self.anonymous = Tls(self._ca, self._cert), Tls(self._ca)

    async def command(self, *words: str) -> Any:
        options = ("--seeds", self.seeds, "--tls-ca", str(self._ca), "--tls-cert", str(self._cert))
        done = await run(
            sys.executable, "-P", "-m", "dynamo_client.cli", *options, "--json", *words
        )
        return json.loads("\n".join(done.out))

    async def fetch(self, path: str) -> tuple[int, str]:
        context = ssl.create_default_context(cafile=self._ca)
        context.load_cert_chain(self._cert, self._cert.with_suffix(".key"))
        url = f"https://127.0.0.1:{self._http_port}{path}"
        async with aiohttp.ClientSession() as http, http.get(url, ssl=context) as response:
            return response.status, await response.text()


async def poll(read: Callable[[], Awaitable[Any]], holds: Callable[[Any], object]) -> Any:
    async with asyncio.timeout(2 * DEADLINE_S):
        while not holds(found := await read()):
            await pause()
    return found


async def test_a_secure_region_serves_its_users_while_it_is_isolated(tmp_path: Path) -> None:
    options = ("--secure", "--wan-ms", "40")
    async with ClusterProcess(tmp_path / "data", 2, *options, regions=("eu", "ap")) as cluster:
        site, eu = Site(cluster), cluster.seeds.split(",")[0]
        async with connect(eu, tls=site.root, **TIMEOUTS) as db:
            await db.security.create_role("shop")
            await db.security.grant("shop", "write", "cart")
            await db.security.create_user("alice", roles=["shop"])
            key = (await db.security.create_key("alice")).reveal()
            await db.table("cart").put("from eu", CANARY)
            await db.strong("ledger").put("from eu", CANARY)
        alice = {"tls": site.anonymous, "access_key": key, **TIMEOUTS}
        async with connect(site.seeds, **alice) as db:
            await poll(lambda: db.table("cart").get("from eu"), lambda it: it.values == [CANARY])
        await poll(
            lambda: site.command("region", "status"),
            lambda found: [lag["lag_ms"] is not None for lag in found["lags"]] == [True, True],
        )

        await cluster.freeze("eu1", "eu2")
        found = await poll(
            lambda: site.command("region", "status"),
            lambda found: [each["state"] for each in found["regions"]] == ["away", "up"],
        )
        assert found["blocks_changes"]
        assert (found["losses"][0]["stopped"], found["losses"][0]["lost"]) == (["ledger"], [])
        await cluster.until_serving(not_by=cluster.kill("ap2"))  # It has only ap1 to learn from.
        await poll(lambda: site.fetch("/health"), lambda response: response[0] == 200)
        async with connect(site.seeds, **alice) as db:
            await db.table("cart").put("from ap", CANARY)
            with pytest.raises(AccessDenied):
                await db.table("session").put("from ap", CANARY)
        audit = await poll(
            lambda: site.command("audit", "show"),
            lambda audit: any(entry["user"] == "alice" for entry in audit["entries"]),
        )
        assert list(audit["unreachable"]) == ["eu1", "eu2"]
        _, metrics = await site.fetch("/metrics")
        assert 'dynamo_region_members_reachable{region="eu"} 0.0' in metrics
        assert 'dynamo_region_lag_seconds{region="eu"}' in metrics
        assert "Region eu is away" in (await site.fetch("/console/regions"))[1]

        cluster.thaw("eu1", "eu2")
        assert await cluster.stop() == 0
        await cluster.start()
        site, eu = Site(cluster), cluster.seeds.split(",")[0]
        async with connect(eu, **alice) as db:
            await poll(lambda: db.table("cart").get("from ap"), lambda it: it.values == [CANARY])
        await poll(lambda: site.command("audit", "verify"), lambda found: found["intact"])
    files = [path for path in cluster.data.rglob("*") if path.is_file()]
    assert len(files) > 4 * 3
    assert not [path for path in files if CANARY.encode() in path.read_bytes()]
