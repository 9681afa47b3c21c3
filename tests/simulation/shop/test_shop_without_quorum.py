"""The real shop on three simulated nodes, of which a gateway reaches only one."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import product

import httpx
import pytest
from shop.gateway import ADDRESS, CARD, PASSWORD
from shop.pages import Shopper, draw_png, enter_quantities
from shop.regions import SHAPE, open_all_tables, shop_on
from simulator.simulated_loop import ClientProcess, Simulation

from dynamo.config import TableConfig
from dynamo.limits import Timing
from dynamo.model.types import TableId
from dynamo.ring.hashing import list_partitions
from dynamo.testing.faults.regions import RegionFaults
from dynamo_bench.shop.zones.cart_faults import PRODUCTS, check_carts
from dynamo_client import Unavailable, connect
from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_shop.domain.crypto.access_tokens import LIFETIME_S
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.gateway.cookies import ACCESS, GUEST
from dynamo_shop.gateway.visit import _name_guest
from dynamo_shop.runtime.hosting.serve import (
    PROBE_TIMEOUT_MS,
    SERVING_PROBE_INTERVAL_S,
    run_background_tasks,
)
from dynamo_shop.services.cart.servicer import CARTS
from dynamo_shop.store.tables import open_tables

pytestmark = [pytest.mark.slow, pytest.mark.long]

THREE_NODES = SHAPE._replace(
    nodes=3, regions=(), tables=(TableConfig("t", TableId(1)),), kinds=(), timing=Timing()
)
"""With the default timeouts, so that a silent connection stays open as long as a real one."""
CLOSED = "Accounts, orders and checkout are unavailable"
INCOMPLETE = "Your cart may be incomplete"


def run_two_shops(directory, scenario, split_side=None, nodes=3):
    """On `split_side`, each service has its own connection and health probe, like a process."""

    async def run(simulation, db):
        async def connect_as(name):
            opening = stack.enter_async_context(connect(simulation.cluster.config.nodes[0].seed))
            return await asyncio.create_task(opening, context=ClientProcess(name).context)

        async def probe(tables):
            await tables.is_available(PROBE_TIMEOUT_MS)
            await simulation.passing(1000 * (SERVING_PROBE_INTERVAL_S - 1))  # a restart adds 1 s

        async def monitor(tables):
            await stack.enter_async_context(run_background_tasks({"probe": partial(probe, tables)}))
            return tables

        async def open_own(name, service):
            return await monitor(await open_tables(await connect_as(name), service.tables))

        async with AsyncExitStack() as stack:
            shops = []
            for side, name in enumerate(("c-minority", "c-majority")):
                own = partial(open_own, name) if side == split_side else None
                starting = shop_on(await connect_as(name), directory / name, own)
                shops.append(await stack.enter_async_context(starting))
                await monitor(shops[-1].tables)
            for id in ("mug", "hat", *PRODUCTS[:4]):
                await shops[0].stock(id)
            await simulation.passing(2000)
            await scenario(simulation, *shops)

    Simulation(1, THREE_NODES._replace(nodes=nodes)).run(run)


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
            assert CLOSED in (await ann.submit("/cart", 503, remove="hat")).text, (
                "the hat would return"
            )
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
        assert await read_cart(api) == {"mug": 2}
        order = await shop.call("order.GetOrder", order_id=await api.buy("mug"))
        assert [line.quantity for line in order.lines] == [3]

    run_two_shops(tmp_path, scenario)


@pytest.mark.parametrize("layout", ["joined", "split"])
@pytest.mark.parametrize(
    ("side", "login"), [(0, "none"), (0, "active"), (0, "to renew"), (1, "active")]
)
def test_first_request_of_a_silent_partition_ends_within_a_second(tmp_path, side, login, layout):
    async def scenario(simulation, *shops):
        chunk = await shops[0].call("media.PutChunk", data=draw_png(8))
        photo = (await shops[0].call("media.PutMedia", chunk_ids=[chunk.chunk_id])).media_id
        featured = Product(product_id="mug", featured=True)
        await shops[0].call("catalog.PutProduct", product=featured, only=["featured"])
        ann, took_ms = Shopper(shops[side]), {}
        if login != "none":
            await ann.register("ann")
        await ann.add_to_cart("hat")
        action, form = (await ann.open("/product/mug")).find_form("/cart")
        pages = ("/", "/search", "/product/mug", "/cart", f"/media/{photo}/thumbnail")
        for url in (*pages, action, "/cart/hat/remove"):
            await simulation.passing(11_000)  # the caches expire
            if login == "to renew":
                ann.client.cookies.delete(ACCESS)
            async with partition(simulation):
                started_ms = simulation.world.now
                is_refused = "remove" in url and login != "none" and not side
                data = form | {"key": url}
                await (
                    ann.open(url)
                    if url in pages
                    else ann.post(url, data, 503 if is_refused else 200)
                )
                took_ms[url] = round(simulation.world.now - started_ms)
        assert max(took_ms.values()) < 1000, str(took_ms)

    run_two_shops(tmp_path, scenario, side if layout == "split" else None)


def test_checkout_does_not_take_a_cart_on_one_replica_for_empty(tmp_path):
    async def scenario(simulation, minority, majority):
        quote = partial(majority.call, "checkout.CreateQuote", currency_code="USD")
        async with partition(simulation):
            await minority.call(
                "cart.AddItem", cart_id="ann", product_id="mug", quantity=1, request_id="r"
            )
            order = {
                "cart_id": "ann",
                "currency_code": "USD",
                "card_token": "tok",
                "user_id": "ann",
            }
            with pytest.raises(PeerFailed) as failure:
                await majority.call(
                    "checkout.PlaceOrder", email="ann@example.com", idempotency_key="k", **order
                )
            assert failure.value.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED")
            with pytest.raises(PeerFailed) as failure:
                await quote(cart_id="bob")
            assert failure.value.reason == "CART_EMPTY"
        await simulation.passing(10_000)
        assert [line.product_id for line in (await quote(cart_id="ann")).lines] == ["mug"]
        with pytest.raises(PeerFailed) as failure:
            await quote(cart_id="bob")
        assert failure.value.reason == "CART_EMPTY"

    run_two_shops(tmp_path, scenario)


def test_slow_store_keeps_customers_signed_in(tmp_path):
    async def scenario(simulation, shop, other):
        ann = await Shopper(shop).register("ann")
        await ann.add_to_cart("hat")
        for delays_ms in ((150, 150, 150), (700, 700, 700), (0, 250, 250), (200, 600, 800)):
            for node, delay_ms in zip(simulation.cluster.machines, delays_ms, strict=True):
                simulation.cluster.network.route(node, "c-minority").wan_ms = delay_ms
            await simulation.passing(3000)
            assert await read_cart(ann.client) == {"hat": 1}, delays_ms

    run_two_shops(tmp_path, scenario)


def test_pause_of_most_nodes_fails_no_account_request(tmp_path):
    async def scenario(simulation, shop, other):
        ann = await Shopper(shop).register("ann")
        await ann.add_to_cart("hat")
        await simulation.passing(3000)
        async with partition(simulation):
            assert await read_cart(ann.client) == {}
            account = asyncio.create_task(ann.client.ok("GET", "/api/me"))
            await simulation.passing(100)
        assert (await account)["user_id"] == ann.user_id
        assert await read_cart(ann.client) == {"hat": 1}

    run_two_shops(tmp_path, scenario)


@pytest.mark.parametrize("fault", [one_node_left, partition])
def test_search_starts_on_one_replica_and_catches_up(tmp_path, fault):
    async def scenario(simulation, shop, other):
        async def find(word):
            hits = (await restarted.call("search.Search", query=word)).hits
            return [hit.product.product_id for hit in hits]

        async with AsyncExitStack() as stack:
            async with fault(simulation):
                await simulation.passing(8000)
                starting = shop_on(shop.tables._database, tmp_path / "new")
                restarted = await stack.enter_async_context(starting)
                assert not await restarted.probe()
                await simulation.passing(5000)
                assert await find("mug") == ["mug"]
            await simulation.passing(10_000)
            assert await restarted.probe()
            await other.stock("lamp")
            await simulation.passing(5000)
            assert [await find("mug"), await find("lamp")] == [["mug"], ["lamp"]]

    run_two_shops(tmp_path, scenario)


def test_logout_keeps_a_line_that_was_added_on_the_other_side(tmp_path):
    async def scenario(simulation, minority, majority):
        ann = await Shopper(minority).register("ann")
        async with partition(simulation):
            await ann.add_to_cart("mug")
            ann = move(ann, majority)
            await ann.open("/account")
            await ann.submit("/logout")
        await simulation.passing(20_000)
        await ann.open("/login")
        await ann.submit("/login", email="ann@example.com", password=PASSWORD)
        assert await read_cart(ann.client) == {"mug": 1}

    run_two_shops(tmp_path, scenario)


@pytest.mark.parametrize("fault", [partition, one_node_left])
def test_logout_on_one_replica_ends_the_session_without_a_retry(tmp_path, fault):
    async def scenario(simulation, minority, majority):
        ann = await Shopper(minority).register("ann")
        copy = move(ann, majority)
        async with fault(simulation):
            await simulation.passing(6000)
            await ann.add_to_cart("mug")
            assert "You are signed out" in (await ann.submit("/logout")).text
        await simulation.passing(60_000)
        for browser in (ann, copy):
            assert (await browser.client.get("/api/me")).status_code == 401
        await ann.open("/login")
        await ann.submit("/login", email="ann@example.com", password=PASSWORD)
        assert await read_cart(ann.client) == {"mug": 1}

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

            await guest.submit("/cart", remove="hat")
            await guest.submit("/cart", **enter_quantities(mug="1"))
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


@pytest.mark.parametrize("ending", ["revocation", "logout"])
def test_copied_cookies_add_nothing_after_a_login_that_missed_a_replica(tmp_path, ending):
    async def scenario(simulation, minority, majority):
        ann = await Shopper(minority).register("ann")
        async with partition(simulation):
            await ann.add_to_cart("mug")
            user_id, copy, ann = ann.user_id, move(ann, majority), move(ann, majority)
            if ending == "logout":
                await ann.open("/account")
                await ann.submit("/logout")
                await copy.add_to_cart("hat")
            else:
                await majority.call("session.RevokeAll", user_id=user_id)
            await ann.open("/login")
            await ann.submit("/login", email="ann@example.com", password=PASSWORD)
            await copy.add_to_cart("hat")
            assert await read_cart(ann.client) == {}
        await simulation.passing(20_000)
        await copy.add_to_cart("mug", "5")
        assert await read_cart(ann.client) == {"mug": 1}
        assert (await read_cart(copy.client))["mug"] == 5

    run_two_shops(tmp_path, scenario)


def test_addition_counts_once_if_only_one_attempt_has_the_login(tmp_path):
    async def scenario(simulation, shop, other):
        async def add(product_id, key):
            for client in clients:
                await client.ok("POST", "/api/cart/items", key, product_id=product_id, quantity=1)

        async def log_in(path, **fields):
            client = shop.guest()
            client.headers["x-csrf-token"] = (await client.ok("POST", path, **fields))["csrf_token"]
            return client

        emails = [(await shop.sign_up(name)).email for name in ("ann", "bob")]
        clients = [await log_in("/api/auth/session", email=emails[0], password=PASSWORD)]
        await add("mug", "before")
        shop.skipped_ms += 1000 * (LIFETIME_S - 5)  # this token expires during the outage
        clients += [
            await log_in("/api/auth/session", email=emails[1], password=PASSWORD),
            await log_in("/api/auth/guest", email="cy@example.com"),
            await shop.sign_up("dee"),
        ]
        await add("mug", "before")
        async with one_node_left(simulation):
            await simulation.passing(6000)
            await add("mug", "before")
            await add("hat", "during")
        await simulation.passing(20_000)
        await add("hat", "during")
        assert [await read_cart(client) for client in clients] == 4 * [{"hat": 1, "mug": 1}]

    run_two_shops(tmp_path, scenario)


async def find_guest(simulation, shop, is_owned):
    """Return a guest whose cart the first node owns, or does not own."""
    db, first = shop.tables._database, next(iter(simulation.cluster.machines))
    table, ring = (await db.tables())[CARTS.name], db.ring()
    for secret in map(str, range(100)):
        (at,) = list_partitions(table["id"], [_name_guest(secret).encode()], ring.partitions)
        if (first in ring.preference_list(at, table["n"])) == is_owned:
            guest = Shopper(shop)
            guest.client.cookies.set(GUEST, secret, shop.guest().base_url.host)
            return guest
    raise AssertionError("no such guest")


def test_every_product_can_be_browsed_beside_a_node_that_owns_only_some(tmp_path):
    async def scenario(simulation, shop, other):
        ids = [f"item{number}" for number in range(19)]
        for id in ids:
            await other.stock(id)
        ann, bob = [await find_guest(simulation, shop, is_owned) for is_owned in (True, False)]
        await simulation.passing(12_000)
        async with partition(simulation):
            await simulation.passing(12_000)
            for id in ids:
                started_ms = simulation.world.now
                assert f"{id.title()} $8.99" in (await ann.open(f"/product/{id}")).text
                assert simulation.world.now - started_ms < 1000
            for id in ids[:6]:
                await ann.add_to_cart(id)
            assert "$53.94" in ann.page.text
            await bob.open("/product/item0")
            assert INCOMPLETE in (await bob.submit("/cart")).text
        await simulation.passing(20_000)
        assert await read_cart(bob.client) == {"item0": 1}

    run_two_shops(tmp_path, scenario, nodes=4)


@asynccontextmanager
async def three_nodes_silent(simulation):
    """Yield once the outage is known."""
    nodes = list(simulation.cluster.machines)
    pairs = [(a, b) for a in nodes[2:] for b in (*nodes[:2], "c-minority", "c-majority")]
    heal = RegionFaults(simulation.cluster)._silence([*pairs, *((b, a) for a, b in pairs)])
    await simulation.passing(10_000)
    yield
    heal()
    await simulation.passing(20_000)


async def select_keys(simulation, shop, table_name, keys, running_owners):
    """Return the keys that have this many owners among the first two nodes."""
    db, running = shop.tables._database, set(list(simulation.cluster.machines)[:2])
    table, ring = (await db.tables())[table_name], db.ring()
    partitions = list_partitions(table["id"], [key.encode() for key in keys], ring.partitions)
    return [
        key
        for key, at in zip(keys, partitions, strict=True)
        if len(running.intersection(ring.preference_list(at, table["n"]))) == running_owners
    ]


def test_two_of_five_nodes_take_every_addition_and_no_unseen_line_is_bought(tmp_path):
    async def scenario(simulation, shop, other):
        await shop.tables._database.alter_table(CARTS.name, pr=2)  # like a table of release 0.9.0
        secrets = {_name_guest(str(number)): str(number) for number in range(100)}
        guests = []
        for owners in (0, 1, 2):
            id, *_ = await select_keys(simulation, shop, CARTS.name, list(secrets), owners)
            guests.append(shop.guest())
            guests[-1].cookies.set(GUEST, secrets[id], guests[-1].base_url.host)
            await guests[-1].ok("POST", "/api/cart/items", product_id="hat", quantity=1)
        ownerless = guests[0]
        async with three_nodes_silent(simulation):
            assert (await ownerless.delete("/api/cart/items/hat")).status_code == 503
            carts = []
            for guest in guests:
                started_ms = simulation.world.now
                carts.append(
                    await guest.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
                )
                assert simulation.world.now - started_ms < 1000
            assert [len(cart["lines"]) for cart in carts] == [1, 2, 2]
            assert [cart["may_be_incomplete"] for cart in carts[:2]] == [True, True]
        login = await ownerless.ok("POST", "/api/auth/guest", email="ann@example.com")
        ownerless.headers["x-csrf-token"] = login["csrf_token"]
        card = await ownerless.ok("POST", "/api/me/card-tokens", **CARD)
        order = {"address": ADDRESS, "card_token": card["card_token"]}
        refusal = await ownerless.post(
            "/api/checkout", json=order, headers={"idempotency-key": "k"}
        )
        assert refusal.json()["error"]["reason"] == "PRICE_CHANGED"
        assert [await read_cart(guest) for guest in guests] == 3 * [{"hat": 1, "mug": 1}]
        assert (await ownerless.ok("POST", "/api/checkout", "k", **order))["state"] == "confirmed"

    run_two_shops(tmp_path, scenario, nodes=5)


@pytest.mark.parametrize("view", ["addition", "read"])
def test_bearer_token_does_not_buy_the_account_cart_that_a_guest_cart_hid(tmp_path, view):
    async def scenario(simulation, shop, other):
        api = await shop.sign_up("ann")
        card = await api.ok("POST", "/api/me/cards", **CARD)
        order = {"address": ADDRESS, "card_token": card["card_token"]}
        await api.ok("POST", "/api/cart/items", product_id="hat", quantity=1)
        async with one_node_left(simulation):
            await simulation.passing(12_000)
            if view == "addition":
                await api.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
            else:
                assert await read_cart(api) == {}
        await simulation.passing(20_000)
        api.cookies.clear()
        refusal = await api.post("/api/checkout", json=order, headers={"idempotency-key": "k"})
        assert refusal.json()["error"]["reason"] == "PRICE_CHANGED"
        assert "hat" in await read_cart(api)
        assert (await api.ok("POST", "/api/checkout", "k", **order))["state"] == "confirmed"

    run_two_shops(tmp_path, scenario)


@asynccontextmanager
async def minority_cut_off(simulation, count):
    """Yield once the partition is known. The first `count` nodes are on the small side."""
    nodes = list(simulation.cluster.machines)
    pairs = list(product((*nodes[:count], "c-minority"), (*nodes[count:], "c-majority")))
    heal = RegionFaults(simulation.cluster)._silence([*pairs, *((b, a) for a, b in pairs)])
    await simulation.passing(12_000)
    yield
    heal()


async def prepare_buyer(shop, name):
    """Return a signed-in caller, and a function that buys its cart without cookies or a quote."""
    api = await shop.sign_up(name)
    card = await api.ok("POST", "/api/me/cards", **CARD)
    order = {"address": ADDRESS, "card_token": card["card_token"]}

    async def buy():
        api.cookies.clear()
        response = await api.post("/api/checkout", json=order, headers={"idempotency-key": "k"})
        return response.status_code

    return api, buy


@pytest.mark.parametrize("caller", ["grpc", "bearer"])
@pytest.mark.parametrize(("nodes", "cut_off", "side"), [(3, 1, 0), (5, 1, 0), (5, 2, 0), (5, 2, 1)])
def test_no_unseen_line_is_bought_while_a_partition_heals(tmp_path, nodes, cut_off, side, caller):
    async def scenario(simulation, *shops):
        async def read_on_small_side(api):
            other = shops[0].guest()
            other.headers["authorization"] = api.headers["authorization"]
            return await other.ok("GET", "/api/cart")

        async def show_part(api):
            """Return whether the small side showed an incomplete cart without the hat."""
            if caller == "grpc":
                cart = await shops[0].call("cart.GetCart", cart_id=api.user_id)
                return cart.may_be_incomplete and not cart.lines
            return await read_on_small_side(api) == {"lines": [], "may_be_incomplete": True}

        async def buy_at_once(buy):
            while (status := await buy()) in (503, 504):
                await simulation.passing(20)
            return status

        buyers = [await prepare_buyer(shops[side], f"ann{number}") for number in range(6)]
        await read_on_small_side(buyers[0][0])  # that gateway fetches the tokens' key
        async with minority_cut_off(simulation, cut_off):
            for api, _ in buyers:
                line = {"product_id": "hat", "quantity": 1, "request_id": "hat"}
                await shops[1].call("cart.AddItem", cart_id=api.user_id, **line)
            misled = [buy for api, buy in buyers if await show_part(api)]
            assert {await buy() for buy in misled} == {503}
        assert {*await asyncio.gather(*map(buy_at_once, misled))} == {409}

    run_two_shops(tmp_path, scenario, nodes=nodes)


@pytest.mark.parametrize("nodes", [3, 5])
def test_purchase_without_a_quote_survives_the_loss_of_a_node(tmp_path, nodes):
    async def scenario(simulation, _, shop):
        buyers = [await prepare_buyer(shop, f"ann{number}") for number in range(4)]
        async with minority_cut_off(simulation, 1):
            for api, buy in buyers:
                await api.ok("POST", "/api/cart/items", product_id="hat", quantity=1)
                assert await buy() == 200

    run_two_shops(tmp_path, scenario, nodes=nodes)


def test_other_tables_need_r_owners_although_their_pr_is_1(tmp_path):
    async def scenario(simulation, shop, other):
        db, keys = shop.tables._database, [f"key{number}" for number in range(50)]
        lone = {
            name: (await select_keys(simulation, shop, name, keys, 1))[0]
            for name, table in (await db.tables()).items()
            if name.startswith("shop_") and table.get("pr") == 1 and table["r"] > 1
        }
        assert {"shop_session", "shop_session_era", "shop_alarm", "shop_fraud"} <= lone.keys()
        tables = await open_all_tables(db)  # without a health probe, which could refuse the reads
        async with three_nodes_silent(simulation):
            for name, key in lone.items():
                assert (await db.table(name).get(key)).partial
                table = tables.table(name)
                with pytest.raises(Unavailable):
                    await table.get(key, timeout_ms=500)
                with pytest.raises(Unavailable):
                    await anext(aiter(table.query(key, timeout_ms=500)), None)
                assert isinstance((await table.batch_get([key], timeout_ms=500))[0], Unavailable)

    run_two_shops(tmp_path, scenario, nodes=5)
