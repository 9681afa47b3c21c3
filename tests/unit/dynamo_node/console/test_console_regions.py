"""The console of a cluster with regions."""

import pytest
from drivers.served_console import serve_console

from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.api.console.views.rendering import PAGES

pytestmark = pytest.mark.slow


async def test_pages_cover_all_regions_and_follow_the_loss_of_one() -> None:
    async with (
        LocalCluster(1, regions="eu,us") as cluster,
        serve_console(cluster, "eu1") as console,
    ):
        async with connect(cluster.seeds, timeout_ms=10_000) as db:
            await db.table("cart").put("k", "v")
        item = await console.get("/console/keys?table=cart&key=k")
        assert "on eu1, us1" in item.text()
        assert "2 replicas of each partition" in (await console.get("/console/ring")).text()
        await cluster.stop("us1")
        page = await console.get("/console/regions", lambda page: "us is away" in page.text())
        assert "ledger global eu:1 us:1" in page.text("placements")
        assert "us stopped until eviction ledger" in page.text("losses")
        for name in PAGES.keys() - {"overview", "quorums"}:
            assert (await console.get(f"/console/{name}")).status == 200
