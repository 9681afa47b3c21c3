"""The real shop on three simulated nodes, of which a gateway reaches only one."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

import httpx
import pytest
from shop_gateway import PASSWORD
from shop_pages import Shopper, draw_png
from shop_regions import SHAPE, shop_on
from simulated_loop import ClientProcess, Simulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.testing.faults.regions import RegionFaults
from dynamo_bench.shop.zones.cart_faults import PRODUCTS, check_carts
from dynamo_client import connect
from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.hosting.serve import SERVING_PROBE_INTERVAL_S, run_background_tasks

pytestmark = [pytest.mark.slow, pytest.mark.long]

THREE_NODES = SHAPE._replace(nodes=3, regions=(), tables=(TableConfig("t", TableId(1)),), kinds=())
CLOSED = "Accounts, orders and checkout are unavailable"


def run_two_shops(directory, scenario):
    async def probe(simulation, shop):
        await shop.probe()
        await simulation.passing(1000 * (SERVING_PROBE_INTERVAL_S - 1))  # the restart adds a second

    async def run(simulation, db):
        async with AsyncExitStack() as stack:
            shops, seed = [], simulation.cluster.config.nodes[0].seed
            for name in ("c-minority", "c-majority"):
                opening = stack.enter_async_context(connect(seed))
                database = await asyncio.create_task(opening, context=ClientProcess(name).context)
                shops.append(await stack.enter_async_context(shop_on(database, directory / name)))
                work = {"probe": partial(probe, simulation, shops[-1])}
                await stack.enter_async_context(run_background_tasks(work))
            for id in ("mug", "hat", *PRODUCTS[:4]):
                await shops[0].stock(id)
            await simulation.passing(2000)
            await scenario(simulation, *shops)

    Simulation(1, THREE_NODES).run(run)


@asynccontextmanager
async def partition(simulation):
    first, *others = simulation.cluster.machines
    pairs = [(a, b) for a in (first, "c-minority") for b in (*others, "c-majority")]
    heal = RegionFaults(simulation.cluster)._silence([*pairs, *((b, a) for a, b in pairs)])
    yield
    heal()


@asynccontextmanager
async def one_node_left(simulation):
    _, *others = simulation.cluster.machines.values()
    for machine in others:
        machine.kill()
    yield
    for machine in others:
        machine.start()


def move(shopper, shop):
    """Return a browser with a copy of the cookies and the page, at another gateway."""
    moved = Shopper(shop)
    moved.client.cookies, moved.page = shopper.client.cookies, shopper.page
    return moved


async def read_cart(client):
    lines = (await client.ok("GET", "/api/cart"))["lines"]
    return {line["product_id"]: line["quantity"] for line in lines}


@pytest.mark.parametrize("fault", [one_node_left, partition])
def test_carts_take_changes_from_the_first_moment(tmp_path, fault):
    async def scenario(simulation, *shops):
        urls = ["http://shop.test:1", "http://shop.test:2"]
        mounts = {url: httpx.ASGITransport(shop.app) for url, shop in zip(urls, shops, strict=True)}
        count = partial(
            shops[0].calls.metrics.registry.get_sample_value, "shop_cart_fallback_writes_total"
        )
        open_client = partial(httpx.AsyncClient, mounts=mounts, trust_env=False)
        verdicts = await check_carts("", fault(simulation), open_client, urls)
        assert [each.holds for each in verdicts] == [True, True], verdicts
        assert count() == 2 * 4 * 3 + 2, "two rounds of four callers; two remove an old line"

    run_two_shops(tmp_path, scenario)


@pytest.mark.parametrize("fault", [one_node_left, partition])
def test_pages_do_not_wait_for_the_missing_nodes(tmp_path, fault):
    async def scenario(simulation, shop, other):
        chunk = await other.call("media.PutChunk", data=draw_png(8))
        photo = (await other.call("media.PutMedia", chunk_ids=[chunk.chunk_id])).media_id
        featured = Product(product_id="mug", featured=True)
        await other.call("catalog.PutProduct", product=featured, only=["featured"])
        ann, api = await Shopper(shop).register("ann"), await shop.sign_up("bob")
        await ann.add_to_cart("hat")
        async with fault(simulation):
            await simulation.passing(12_000)
            started_ms = simulation.world.now
            assert CLOSED in (await ann.submit("/remove", 503)).text, "the hat would return"
            assert "as a guest" in (await ann.add_to_cart("mug")).text
            assert "Featured" in (await ann.open("/")).text
            for url in ("/checkout", "/account", "/orders"):
                assert CLOSED in (await ann.open(url, 503)).text
            assert (await shop.call("media.GetThumbnail", media_id=photo)).is_provisional
            assert (await shop.call("media.ReadMedia", media_id=photo)).data == draw_png(8)
            for _ in range(2):
                await api.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
                api.cookies.clear()
            assert simulation.world.now - started_ms < 1000
            async with shop_on(shop.tables._database, tmp_path / "new") as restarted:
                assert not await restarted.probe()
                assert "Mug" in (await Shopper(restarted).add_to_cart("mug")).text
        await simulation.passing(20_000)
        assert await read_cart(ann.client) == {"hat": 1, "mug": 1}
        order = await shop.call("order.GetOrder", order_id=await api.buy("mug"))
        assert [line.quantity for line in order.lines] == [3]

    run_two_shops(tmp_path, scenario)


def test_checkout_does_not_take_a_cart_on_one_replica_for_empty(tmp_path):
    async def scenario(simulation, minority, majority):
        quote = partial(majority.call, "checkout.CreateQuote", currency_code="USD")
        async with partition(simulation):
            await minority.call(
                "cart.AddItem", cart_id="ann", product_id="mug", quantity=1, request_id="r"
            )
            with pytest.raises(PeerFailed) as failure:
                await quote(cart_id="ann")
            assert failure.value.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED")
        await simulation.passing(10_000)
        assert [line.product_id for line in (await quote(cart_id="ann")).lines] == ["mug"]
        with pytest.raises(PeerFailed) as failure:
            await quote(cart_id="bob")
        assert failure.value.reason == "CART_EMPTY"

    run_two_shops(tmp_path, scenario)


def test_logins_and_logouts_on_the_other_side(tmp_path):
    async def scenario(simulation, minority, majority):
        ann, guest = await Shopper(minority).register("ann"), Shopper(minority)
        await majority.sign_up("bob")
        await ann.add_to_cart("hat")
        await guest.add_to_cart("hat")
        await guest.add_to_cart("mug", "3")
        async with partition(simulation):
            await simulation.passing(6000)
            leaving = move(ann, majority)
            await leaving.open("/account")
            await leaving.submit("/logout")
            await ann.add_to_cart("mug")
            assert await read_cart(ann.client) == {"mug": 1}
            await ann.open("/account", 503)

            await guest.submit("/hat/remove")
            await guest.submit("/cart/mug", quantity="1")
            bob = move(guest, majority)
            await bob.open("/login")
            await bob.submit("/login", email="bob@example.com", password=PASSWORD)
            assert await read_cart(bob.client) == {"hat": 1, "mug": 3}
        await simulation.passing(20_000)
        assert await read_cart(bob.client) == {"mug": 1}
        assert await read_cart(ann.client) == {"mug": 1}
        kept = await majority.call("cart.GetCart", cart_id=ann.user_id)
        assert [line.product_id for line in kept.lines] == ["hat"]

    run_two_shops(tmp_path, scenario)
