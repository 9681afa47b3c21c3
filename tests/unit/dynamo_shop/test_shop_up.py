"""What `dynamo-shop up` starts, puts on the shelves and says; test_open_shop.py opens one."""

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from shop_in_one import ShopInOne
from virtual_loop import run_virtually

from dynamo_protos.shop import catalog_pb2, inventory_pb2
from dynamo_shop.local.plan import APART_MAX, PORT_MAX, PORT_MIN, Plan, Program
from dynamo_shop.local.reporter import warning
from dynamo_shop.local.seed_data import PLENTY, fill, known_products

APART = ("cart", "inventory", "payment", "checkout", "order", "email")


def peers_of(program: Program) -> dict[str, str]:
    """What `--peer` says."""
    words = list(program.command)
    said = [words[place + 1] for place, word in enumerate(words) if word == "--peer"]
    return dict(each.split("=") for each in said)


@pytest.mark.parametrize("port", [PORT_MIN, 7900, PORT_MAX])
def test_every_part_has_ports_of_its_own(port: int) -> None:
    assert len(APART) == APART_MAX
    ports = list(Plan(port, Path("/shop"), APART).ports())
    assert max(Counter(ports).values()) == 1
    assert min(ports) >= 1024
    assert max(ports) <= 65_535


def test_usual_ports_are_those_at_which_other_commands_look() -> None:
    plan = Plan(7900, Path("/shop"))
    assert (plan.nodes[0], plan.vault, plan.provider) == (
        *("127.0.0.1:7400", "127.0.0.1:7901"),
        "127.0.0.1:7902",
    )


def test_a_service_apart_is_where_the_others_look_for_it() -> None:
    plan = Plan(7900, Path("/shop"), ("inventory", "checkout"))
    programs = {program.name: program for stage in plan.stages() for program in stage}
    stock, checkout = plan.apart_at("inventory"), plan.apart_at("checkout")
    assert peers_of(programs["shop"])["inventory"] == stock
    known = peers_of(programs["checkout"])
    assert (known["inventory"], known["cart"], known["vault"]) == (stock, plan.shop, plan.vault)
    assert "checkout" not in known, "it is there itself"
    assert peers_of(programs["inventory"])["checkout"] == checkout


class Shelves:
    """What a shop in memory has."""

    def __init__(self, faults: float) -> None:
        self.peers: Any = ShopInOne(7, faults=faults, others={"payment": 0, "email": 0}).start()
        self._catalog = self.peers.stub("catalog", None)
        self._inventory = self.peers.stub("inventory", None)

    async def featured(self) -> list[str]:
        found = await self._catalog.ListFeatured(catalog_pb2.ListFeaturedRequest(), timeout=5)
        return [product.product_id for product in found.products]

    async def stocks(self) -> set[int]:
        ids = [product.product_id for product in known_products()]
        request = inventory_pb2.GetAvailabilityRequest(product_ids=ids)
        found = await self._inventory.GetAvailability(request, timeout=5)
        return {stock.on_hand for stock in found.stocks}

    async def remove(self, product_id: str) -> None:
        request = catalog_pb2.DeleteProductRequest(product_id=product_id)
        await self._catalog.DeleteProduct(request, timeout=5)


def test_a_new_shop_is_filled_once() -> None:
    async def scenario() -> None:
        shelves = Shelves(faults=0)
        await fill(shelves.peers, None)
        ids = await shelves.featured()
        assert sorted(ids) == sorted(product.product_id for product in known_products())
        assert await shelves.stocks() == {PLENTY}
        await shelves.remove(ids[0])
        await fill(shelves.peers, None)
        assert await shelves.featured() == ids[1:], "what a shopkeeper removed stays so"
        assert await shelves.stocks() == {PLENTY}, "and nothing came in twice"
        await fill(shelves.peers, 20)
        assert await shelves.stocks() == {20}

    run_virtually(scenario())


def test_answers_that_are_lost_fill_nothing_twice() -> None:
    async def scenario() -> None:
        shelves = Shelves(faults=0.1)
        await fill(shelves.peers, 20)
        shelves.peers._shop.faults = 0
        assert await shelves.stocks() == {20}
        assert len(await shelves.featured()) == 9

    run_virtually(scenario())


@pytest.mark.parametrize(
    ("line", "told"),
    [
        ('{"event": "serving", "level": "info", "timestamp": "now"}', None),
        ('{"event": "the store", "answers": false, "level": "warning"}', "the store (answers: Fal"),
        ('n1 | {"event": "peer lost", "level": "error"}', "n1 | peer lost"),
        ("dynamo-node up: n2 serves again", "dynamo-node up: n2 serves again"),
        ("Traceback {of something}", "Traceback {of something}"),
        ("", None),
    ],
)
def test_a_person_hears_what_went_wrong(line: str, told: str | None) -> None:
    said: Callable[[str], str | None] = warning
    assert (said(line) or "")[:23] == (told or "")[:23]
