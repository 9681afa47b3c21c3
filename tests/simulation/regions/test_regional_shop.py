"""The shop on three regions that are 80 ms apart."""

import pytest
from shop.gateway import ADDRESS, CARD, PASSWORD
from shop.pages import Shopper
from shop.regions import SHAPE, STORED, open_all_tables, shop_in
from simulator.simulated_regions import RegionSimulation

from dynamo_client import InvalidRequest
from dynamo_shop.domain.crypto.access_tokens import LIFETIME_S
from dynamo_shop.services.vault.servicer import CARDS
from dynamo_shop.store.tables import open_tables
from dynamo_shop.tools import table_moves

pytestmark = [pytest.mark.slow, pytest.mark.long]

ROUND_TRIP_MS = 80
CUT_OFF = "unavailable in your region"
PAGES = ("/", "/search?q=mug", "/product/mug", "/cart")


def test_round_trips_of_a_checkout_at_home(tmp_path):
    async def scenario(simulation, db):
        async def count_round_trips(customer, key):
            card = await customer.ok("POST", "/api/me/cards", **CARD)
            await customer.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
            await customer.ok("POST", "/api/checkout/quote", address=ADDRESS)
            started_ms = simulation.world.now
            checkout = await customer.ok(
                "POST", "/api/checkout", key, address=ADDRESS, card_token=card["card_token"]
            )
            assert checkout["state"] == "confirmed"
            return (simulation.world.now - started_ms) // ROUND_TRIP_MS

        async with shop_in(simulation, tmp_path, "eu") as shop:
            await shop.stock("mug")
            ann, bob = await shop.sign_up("ann"), await shop.sign_up("bob")
            await ann.buy("mug")
            return await count_round_trips(ann, "second"), await count_round_trips(bob, "first")

    assert RegionSimulation(1, SHAPE).run(scenario) == (11, 11)


def test_isolated_region_browses_and_fills_carts_while_the_others_sell(tmp_path):
    async def scenario(simulation, db):
        async with (
            shop_in(simulation, tmp_path, "eu", "us") as eu,
            shop_in(simulation, tmp_path, "us", "eu") as us,
        ):
            await eu.stock("mug")
            ann, guest = await Shopper(eu).register("ann"), Shopper(eu)
            api = await eu.sign_up("bob")
            card = await api.ok("POST", "/api/me/cards", **CARD)
            await ann.add_to_cart("mug")
            await simulation.passing(2000)
            vault = await open_tables(db, [CARDS])
            heal = simulation.regions.isolate("eu")
            assert await eu.probe()
            assert await vault.is_available(1000), (
                "a process with only global tables is healthy too"
            )

            started_ms = simulation.world.now
            for shopper in (ann, guest):
                await shopper.add_to_cart("mug")
                for url in PAGES:
                    assert "Mug" in (await shopper.open(url)).text
            await api.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
            await api.ok("GET", "/api/search?query=mug")
            await guest.open("/login")
            page = await guest.submit("/login", 503, email="ann@example.com", password=PASSWORD)
            assert CUT_OFF in page.text
            order = {"address": ADDRESS, "card_token": card["card_token"]}
            refusal = await api.post("/api/checkout", json=order, headers={"idempotency-key": "k"})
            error = refusal.json()["error"]
            assert (refusal.status_code, error["reason"]) == (503, "REGION_ISOLATED")
            assert simulation.world.now - started_ms < 1000, "nothing waits for another region"

            eu.skipped_ms = 2 * LIFETIME_S * 1000  # Ann's token cannot be renewed
            await ann.add_to_cart("mug")
            async with shop_in(simulation, tmp_path / "new", "eu", "us") as restarted:
                assert await restarted.probe()
                assert "Mug" in (await Shopper(restarted).add_to_cart("mug")).text
            await simulation.passing(3000)
            await (await us.sign_up("cat")).buy("mug")

            heal()
            await simulation.passing(10_000)
            assert await eu.probe()
            await ann.open("/account")
            cart = await eu.call("cart.GetCart", cart_id=ann.user_id)
            assert [line.quantity for line in cart.lines] == [3]
            await ann.buy("mug")
            (stock,) = (await us.call("inventory.GetAvailability", product_ids=["mug"])).stocks
            assert stock.available == 95

    (tmp_path / "new").mkdir()
    RegionSimulation(2, SHAPE).run(scenario)


def test_existing_shop_moves_to_three_regions(tmp_path):
    async def scenario(simulation, db):
        for spec in {spec.name: spec for each in STORED for spec in each.tables}.values():
            await db.create_table(spec.name, conflict_rule=spec.conflict_rule, **spec.fields)
        async with shop_in(simulation, tmp_path, "eu") as shop:
            await shop.stock("mug")
            order_id = await (await shop.sign_up("ann")).buy("mug")
        us = await simulation.connect_in("us", regions=["us"])
        assert "shop_cart" in (await open_all_tables(us)).list_remote()
        with pytest.raises(InvalidRequest, match="unknown region 'sa'"):
            await table_moves.move_tables(db, ["eu", "sa"], print)

        await table_moves.move_tables(db, ["eu", "us", "ap"], print)
        tables = await db.tables()
        assert tables["shop_cart"]["regions"] == {"eu": 3, "us": 3, "ap": 3}
        assert tables["shop_product"]["r"] == 1
        for name in ("shop_alarm", "shop_stock"):
            assert tables[name]["regions"] == {"eu": 2, "us": 2, "ap": 1}
        assert tables["shop_alarm"]["quorum"] == "global"

        simulation.regions.destroy("eu")
        await simulation.passing(5000)
        async with shop_in(simulation, tmp_path, "us") as shop:
            assert (await shop.call("order.GetOrder", order_id=order_id)).lines
            await (await shop.sign_up("bob")).buy("mug")

    RegionSimulation(3, SHAPE).run(scenario)
