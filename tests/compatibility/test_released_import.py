"""A catalog that a release imported can be updated, and the shop's other data is kept."""

import json
from pathlib import Path

import pytest
from deployment import PORTS, Deployment, extract, wait_until
from imported_sample import (
    CATALOG,
    GROUP_REVIEWS,
    ORDERS,
    buy_basket,
    import_products,
    read_imported,
    read_products,
)
from processes.cluster_process import free_port
from rest_sample import CARD, RestClient, find_changes

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.recorded("imported.tar.xz"),
    pytest.mark.usefixtures("generous_timeouts"),
]

UPDATE = """\
sku,name,price,short description
PIPE 1-2,Wide pipe,7.00,Wide
vase,Vase,15.00,Draft
"""
"""Only the import records tell which pipe this is, that it has a longer description, and that the
vase is a draft."""


def count_uses(staff: RestClient) -> dict[str, int]:
    promotions = staff("GET /api/admin/promotions")["promotions"]
    return {each["code"]: each["redemptions"] for each in promotions}


def read_discounts(user: RestClient, code: str, *products: str) -> dict[str, str]:
    """Buy one of each product, and return the discount by product."""
    for product in products:
        user("POST /api/cart/items", product_id=product, quantity=1)
    card = user("POST /api/me/card-tokens", **CARD)["card_token"]
    order = user(f"GET /api/orders/{user.buy(code, card, promotion_codes=[code])}")
    return {line["product_id"]: line["discount"]["amount"] for line in order["breakdown"]["lines"]}


def test_an_imported_shop_is_updated_and_sells_as_before(release: Path, tmp_path: Path) -> None:
    state = json.loads((release / "imported-state.json").read_text())
    released = json.loads((release / "imported.json").read_text())
    extract(release / "imported", tmp_path)
    with Deployment(tmp_path, 3, state["stopped_s"] + 120, free_port(PORTS)) as deployment:
        deployment.start_nodes()
        deployment.start_shop()
        deployment.start_shop_gateway()
        for promotion in released["promotions"]:  # a release counted only uses with a total cap
            promotion["redemptions"] = sum(promotion["code"] in each for each in ORDERS.values())
        uses = {each["code"]: each["redemptions"] for each in released["promotions"]}
        with RestClient(deployment, "staff") as user:
            user.log_in()
            wait_until(lambda: count_uses(user) == uses, "earlier uses are counted")
        assert list(find_changes("", released, read_imported(deployment, state["orders"]))) == []

        expected = read_products(deployment)
        (pipe,) = [each for each in expected.values() if each["name"] == "Wide pipe"]
        for text, price in ((UPDATE, "7"), (CATALOG, "6")):
            import_products(deployment, text)
            pipe["price"]["units"] = price
            found = read_products(deployment)
            assert found.keys() == released["products"].keys()
            assert list(find_changes("", expected, found)) == []

        with RestClient(deployment, "staff") as user:
            user.log_in()
            order = user(f"GET /api/orders/{buy_basket(user, 'again', ['SHIP'])}")
            buy_basket(user, "uncapped", ["TENTH"])
            uses["SHIP"] += 1
            uses["TENTH"] += 1
            wait_until(lambda: count_uses(user) == uses, "new uses are added to the stored ones")
            if "reviews" in released:
                user("PUT /api/products/shirt-S/review", stars=4, title="After a wash")
                assert user(GROUP_REVIEWS)["rating"]["histogram"] == [0, 1, 0, 1, 0]
            if "watch" in released["products"]:
                assert "(path) women > sale" in found["watch"]["categories"]
                discounts = read_discounts(user, "MEN", "belt", "watch")
                assert discounts == {"belt": "10.00", "watch": "0.00"}
        assert order["total"] == released["shipped-free"]["total"] != released["plain"]["total"]
