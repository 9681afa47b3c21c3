"""`tune` on a secured two-zone cluster that is serving carts: its advice and its claims hold.

The carts are generated, unless RETAIL_FILE names an invoice file such as that of `make data`.
"""

import asyncio
import json
import os
import sys
from dataclasses import replace
from itertools import combinations, count
from pathlib import Path
from random import Random
from typing import Any

import pytest
from processes.cluster_process import run
from timing.polling import pause

from dynamo.config import TableConfig, builtin
from dynamo.model.types import TableId
from dynamo_bench.harness.retail.accounts import OrderTotals, parse_orders
from dynamo_bench.harness.retail.dataset import read_rows
from dynamo_client import Database, DynamoError, Unavailable, connect
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.integration, pytest.mark.long]

ZONES = {"a": ("n1", "n2", "n3"), "b": ("n4", "n5", "n6")}
NODES = [name for names in ZONES.values() for name in names]
BATCH = 100
WRITES_PER_LOSS = 20
Cart = dict[str, int]


def load_carts() -> dict[str, Cart]:
    if file := os.environ.get("RETAIL_FILE"):
        return dict(OrderTotals(parse_orders(read_rows(Path(file)))).carts)
    random = Random(1)
    return {
        f"customer-{number}": {f"product-{at}": at for at in range(random.randint(1, 40))}
        for number in range(200)
    }


def merge(siblings: list[Cart]) -> Cart:
    return {product: pieces for cart in siblings for product, pieces in cart.items()}


class Application:
    """Reads and changes carts, and knows what each must hold."""

    def __init__(self, db: Database, carts: dict[str, Cart]) -> None:
        self.table, self.carts, self._random, self._ids = (
            db.table("cart"),
            carts,
            Random(2),
            count(),
        )
        self._batches = [[*carts][at : at + BATCH] for at in range(0, len(carts), BATCH)]
        self.is_serving = True

    async def fill(self) -> None:
        for names in self._batches:
            written = await self.table.batch_put((name, self.carts[name], None) for name in names)
            assert not [each for each in written if isinstance(each, DynamoError)]

    async def serve(self) -> None:
        while self.is_serving:
            for name in self._random.sample([*self.carts], 3):
                await self.table.get(name)
            await self.add_product()
            await pause()

    async def add_product(self) -> None:
        """Repeating the change is harmless, so a failure is retried until it is acknowledged."""
        name, added = self._random.choice([*self.carts]), {f"added-{next(self._ids)}": 1}
        async with asyncio.timeout(60):
            while True:
                try:
                    await self.table.update(name, lambda siblings: merge(siblings) | added)
                    break
                except Unavailable:
                    await pause()
        self.carts[name] = self.carts[name] | added

    async def list_damaged(self, **options: Any) -> list[str]:
        damaged = []
        for names in self._batches:
            for name, item in zip(names, await self.table.batch_get(names, **options), strict=True):
                if isinstance(item, DynamoError) or merge(item.values) != self.carts[name]:
                    damaged.append(f"{name}: {item!r}")
        return damaged


def list_losses(claims: list[str]) -> list[tuple[str, ...]]:
    """Return the largest sets of nodes that the claims cover. Each node is a host of its own."""
    losses: set[tuple[str, ...]] = set()
    for claim in claims:
        number, unit = claim.split("-")
        domains = ZONES.values() if unit == "zone" else [(name,) for name in NODES]
        losses.update(sum(chosen, ()) for chosen in combinations(domains, int(number)))
    return sorted(each for each in losses if not any({*each} < {*other} for other in losses))


async def test_the_advice_applies_and_every_survival_claim_holds(tmp_path: Path) -> None:
    config = builtin(len(NODES))
    zone_of = {name: zone for zone, names in ZONES.items() for name in names}
    nodes = tuple(replace(node, zone=zone_of[node.name]) for node in config.nodes)
    config = replace(config, nodes=nodes, tables=(TableConfig("cart", TableId(1)),), partitions=32)
    shell = ["/usr/bin/env"]

    async def command(program: str, *arguments: str) -> str:
        path = str(Path(sys.executable).with_name(program))
        result = await run(*shell, path, *arguments, seconds=120)
        assert result.status == 0, result.all_output()
        return "".join(result.out)

    carts, report = load_carts(), tmp_path / "report.html"
    async with (
        LocalCluster(path=tmp_path / "data", config=config, secure=True) as cluster,
        connect(cluster.seeds, tls=cluster.tls, timeout_ms=30_000) as db,
    ):
        tls = cluster.client_tls("root")
        login = {"SEEDS": cluster.seeds, "TLS_CA": tls.ca, "TLS_CERT": tls.cert}
        shell += [f"DYNAMO_{name}={value}" for name, value in login.items()]
        application = Application(db, carts)
        await application.fill()
        serving = asyncio.create_task(application.serve())
        try:
            question = "tune", "--table", "cart", "--survive", "1-zone", "--report", str(report)
            trial = "--trial", "--seconds", "4", "--json"
            advice = json.loads(await command("dynamo-bench", *question, *trial))
            await command(*advice["command"].split())
        finally:
            application.is_serving = False
            await serving
        tables, proposed = await db.tables(), advice["proposed"]
        assert tables.keys() == {"cart"}
        assert tables["cart"].items() >= proposed["settings"].items()
        assert "1-zone" in {*proposed["survives"]} - {*advice["present"]["survives"]}
        assert advice["load"]["source"].startswith("Measured")
        assert advice["load"]["rate"] > 0 < advice["load"]["read_share"] < 1
        assert advice["command"] in report.read_text()
        rehearsed = advice["rehearsal"]["candidates"]
        assert all(each["observed"].keys() == each["predicted"].keys() for each in rehearsed)
        assert proposed["settings"] in [e["settings"] for e in rehearsed if not e["observed"]]

        for lost in list_losses(proposed["survives"]):
            await asyncio.gather(*map(cluster.stop, lost))
            assert await application.list_damaged() == [], lost
            for _ in range(WRITES_PER_LOSS):
                await application.add_product()
            for name in lost:
                await cluster.start(name)
            async with asyncio.timeout(120):  # a claim is about a cluster that has caught up
                while any(
                    node.get("hints", True) for node in (await db.status())["nodes"].values()
                ):
                    await pause()
        assert await application.list_damaged(r=tables["cart"]["n"]) == []
        print(len(carts), "carts;", advice["command"], proposed["survives"], *advice["notes"])
