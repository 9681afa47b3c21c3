"""The process plan, seed data and log filter of `dynamo-shop up`."""

import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from shop.simulation import SimulatedShop
from timing.virtual_loop import run_virtually
from typer.testing import CliRunner

from dynamo.toolkit.process.programs import Program
from dynamo_protos.shop import catalog_pb2, inventory_pb2
from dynamo_shop.cli.commands import app
from dynamo_shop.tools.local.plan import APART_MAX, PORT_MAX, PORT_MIN, ShopLayout
from dynamo_shop.tools.local.reporter import ShopReporter, format_warning
from dynamo_shop.tools.local.seed_data import DEFAULT_STOCK, load_sample_products, seed_products

APART = ("cart", "inventory", "payment", "checkout", "order", "email")


def peers_of(program: Program) -> dict[str, str]:
    words = list(program.command)
    peers = [words[place + 1] for place, word in enumerate(words) if word == "--peer"]
    return dict(each.split("=") for each in peers)


@pytest.mark.parametrize("port", [PORT_MIN, 7900, PORT_MAX])
def test_ports_are_unique_and_in_range(port: int) -> None:
    assert len(APART) == APART_MAX
    ports = list(ShopLayout(port, Path("/shop"), APART).ports())
    assert max(Counter(ports).values()) == 1
    assert min(ports) >= 1024
    assert max(ports) <= 65_535


def test_default_ports_match_the_other_commands() -> None:
    plan = ShopLayout(7900, Path("/shop"))
    assert (plan.nodes[0], plan.vault, plan.provider) == (
        "127.0.0.1:7400",
        "127.0.0.1:7901",
        "127.0.0.1:7902",
    )


def test_peers_are_routed_to_separate_processes() -> None:
    plan = ShopLayout(7900, Path("/shop"), ("inventory", "checkout"))
    programs = {program.name: program for stage in plan.stages() for program in stage}
    stock, checkout = plan.apart_at("inventory"), plan.apart_at("checkout")
    assert peers_of(programs["shop"])["inventory"] == stock
    known = peers_of(programs["checkout"])
    assert (known["inventory"], known["cart"], known["vault"]) == (stock, plan.shop, plan.vault)
    assert "checkout" not in known, "a service is not its own peer"
    assert peers_of(programs["inventory"])["checkout"] == checkout


def test_a_mail_server_replaces_the_sink(tmp_path: Path) -> None:
    plan = ShopLayout(7900, Path("/shop"), ("email",), mail_server="mail.test:587")
    assert [peers_of(each).get("smtp") for each in plan.stages()[1][1:]] == ["mail.test:587"] * 2
    for address, sender in (("mail.test", "a@example.com"), ("mail.test:587", None)):
        words = ["up", "--data", str(tmp_path), "--smtp", address]
        assert CliRunner().invoke(app, words, env={"DYNAMO_MAIL_FROM": sender}).exit_code == 2


def test_a_shop_on_a_cluster_starts_no_store() -> None:
    plan = ShopLayout(7900, Path("/shop"), seeds=("127.0.0.1:1", "127.0.0.1:2"))
    commands = {each.name: each.command for stage in plan.stages() for each in stage}
    assert "store" not in commands
    assert all("127.0.0.1:1,127.0.0.1:2" in commands[name] for name in ("shop", "vault"))
    assert min(plan.ports()) == 7800


def test_a_directory_keeps_its_store_or_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[Any] = []
    monkeypatch.setattr("dynamo_shop.cli.up.run_shop", lambda options: started.append(options) or 0)

    def start(*words: str) -> int:
        return CliRunner().invoke(app, ["up", "--data", str(tmp_path), *words]).exit_code

    (tmp_path / "seeds").write_text("127.0.0.1:1\n")
    assert start() == 0
    assert start("--secure") == start("--regions", "eu,us") == start("--seeds", "") == 2
    (tmp_path / "store").mkdir()
    assert start("--seeds", "127.0.0.1:1") == 2
    assert [each.layout.seeds for each in started] == [("127.0.0.1:1",)]


class ShopClient:
    """A client for a simulated shop's catalog and stock."""

    def __init__(self, faults: float) -> None:
        self.peers: Any = SimulatedShop(7, faults=faults, others={"payment": 0, "email": 0}).start()
        self._catalog = self.peers.stub("catalog", None)
        self._inventory = self.peers.stub("inventory", None)

    async def featured(self) -> list[str]:
        found = await self._catalog.ListFeatured(catalog_pb2.ListFeaturedRequest(), timeout=5)
        return [product.product_id for product in found.products]

    async def stocks(self) -> set[int]:
        ids = [product.product_id for product in load_sample_products()]
        request = inventory_pb2.GetAvailabilityRequest(product_ids=ids)
        found = await self._inventory.GetAvailability(request, timeout=5)
        return {stock.on_hand for stock in found.stocks}

    async def remove(self, product_id: str) -> None:
        request = catalog_pb2.DeleteProductRequest(product_id=product_id)
        await self._catalog.DeleteProduct(request, timeout=5)


def test_seeding_is_idempotent() -> None:
    async def scenario() -> None:
        client = ShopClient(faults=0)
        await seed_products(client.peers, None)
        ids = await client.featured()
        assert sorted(ids) == sorted(product.product_id for product in load_sample_products())
        assert await client.stocks() == {DEFAULT_STOCK}
        await client.remove(ids[0])
        await seed_products(client.peers, None)
        assert await client.featured() == ids[1:], "a removed product stays removed"
        assert await client.stocks() == {DEFAULT_STOCK}, "stock is not added twice"
        await seed_products(client.peers, 20)
        assert await client.stocks() == {20}

    run_virtually(scenario())


def test_seeding_tolerates_lost_responses() -> None:
    async def scenario() -> None:
        client = ShopClient(faults=0.1)
        await seed_products(client.peers, 20)
        client.peers._shop.faults = 0
        assert await client.stocks() == {20}
        assert len(await client.featured()) == 9

    run_virtually(scenario())


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ('{"event": "serving", "level": "info", "timestamp": "now"}', None),
        ('{"event": "the store", "answers": false, "level": "warning"}', "the store (answers: Fal"),
        ('n1 | {"event": "peer lost", "level": "error"}', "n1 | peer lost"),
        ("dynamo-node up: n2 serves again", "dynamo-node up: n2 serves again"),
        ("Traceback {of something}", "Traceback {of something}"),
        ("", None),
    ],
)
def test_log_filter_keeps_warnings(line: str, expected: str | None) -> None:
    format_line: Callable[[str], str | None] = format_warning
    assert (format_line(line) or "")[:23] == (expected or "")[:23]


@pytest.mark.parametrize("is_terminal", [False, True])
def test_only_a_terminal_shows_the_new_staff_password(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, is_terminal: bool
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: is_terminal)
    ShopReporter(ShopLayout(7900, Path("/shop")), False).print_banner(True, new_password="sesame")
    assert ("sesame" in capsys.readouterr().out) == is_terminal
