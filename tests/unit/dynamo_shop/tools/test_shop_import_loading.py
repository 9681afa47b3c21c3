"""What an import does to a running shop: sales that start and end, withdrawn products, images."""

import asyncio
import gzip
import hashlib
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest
from shop.catalog import money, product
from shop.server import FakeTables

from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc, inventory_pb2, inventory_pb2_grpc
from dynamo_shop.domain.errors import NotFound, PeerFailed
from dynamo_shop.domain.ids import DEFAULT_WAREHOUSE
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.server import start_server
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.catalog.servicer import CatalogService
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.images import copy_images
from dynamo_shop.tools.importer.loading import ProductLoader
from dynamo_shop.tools.importer.options import ReadOptions

START = datetime(2030, 6, 15, 12, tzinfo=UTC)
SALE = (
    "sku,name,price,sale price,sale price effective date\n"
    "mug,Mug,20,15,2030-06-15T12:10Z/2030-06-15T12:20Z"
)
NO_SALE = "sku,name,price,sale price\nmug,Mug,20,"


class ImportingShop:
    """The catalog, inventory and media services under a clock that the test moves."""

    def __init__(self, folder: Path) -> None:
        self.now, self.file = START, folder / "products.csv"
        self.host: ServiceHost
        self.peers: Peers
        self.catalog: Any

    async def load(self, text: str) -> dict[str, int]:
        self.file.write_text(text)
        loader = ProductLoader(self.peers, default_stock=None, reset_stock=False)
        await loader.load(read_product_file(self.file, None, None, ReadOptions(now=self.now)))
        return +loader.counts

    async def read_price_at(self, minute: int) -> int:
        """Use a new process, which has only what is stored."""
        self.now, service = START + timedelta(minutes=minute), CatalogService(self.host)
        await service.schedules.timers.fire_due(service.on_price_timer)
        listed = await self.catalog.ListProducts(catalog_pb2.ListProductsRequest())
        return int(listed.products[0].price.units)


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[ImportingShop]:
    shop, tables = ImportingShop(tmp_path), FakeTables()
    tables.known.clear()
    async with Peers() as peers:
        shop.host = ServiceHost(
            Calls(512), tables, peers, wall_ms=lambda: int(shop.now.timestamp() * 1000)
        )  # type: ignore[arg-type]
        services = [SERVICES[name] for name in ("catalog", "inventory", "media")]
        server = await start_server(services, shop.host, "127.0.0.1", 0)
        await server.set_serving(True)
        address = f"127.0.0.1:{server.port}"
        async with Peers(address) as shop.peers, grpc.aio.insecure_channel(address) as channel:
            shop.catalog = catalog_pb2_grpc.CatalogServiceStub(channel)
            yield shop
        await server.stop(0)


async def test_a_sale_starts_and_ends(shop: ImportingShop) -> None:
    await shop.load(SALE)
    assert [await shop.read_price_at(minute) for minute in (9, 10, 19, 20)] == [20, 15, 15, 20]


async def test_a_sale_that_passed_while_the_shop_was_down_is_skipped(shop: ImportingShop) -> None:
    await shop.load(SALE)
    assert await shop.read_price_at(60) == 20


async def test_an_edited_price_outlasts_the_sale(shop: ImportingShop) -> None:
    await shop.load(SALE)
    assert await shop.read_price_at(11) == 15
    edit = catalog_pb2.PutProductRequest(product=product("mug", "Mug", "18"), only=["price"])
    await shop.catalog.PutProduct(edit)
    assert await shop.read_price_at(21) == 18


async def test_a_later_import_cancels_the_sale(shop: ImportingShop) -> None:
    await shop.load(SALE)
    await shop.load(NO_SALE)
    assert await shop.read_price_at(11) == 20


@pytest.mark.parametrize("text", [NO_SALE, SALE.replace(",15,", ",17,")])
async def test_a_sale_ends_although_a_later_import_was_interrupted(
    shop: ImportingShop, text: str
) -> None:
    async def fail(*arguments: object) -> None:
        raise NotFound("stopped")

    await shop.load(SALE)
    assert await shop.read_price_at(11) == 15
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(CatalogService, "_write_batch", fail)
        with pytest.raises(PeerFailed):
            await shop.load(text)
    assert await shop.read_price_at(21) == 20


async def test_a_replaced_sale_price_can_be_set_by_staff(shop: ImportingShop) -> None:
    await shop.load(SALE)
    assert await shop.read_price_at(11) == 15
    await shop.load(SALE.replace(",15,", ",17,"))
    assert await shop.read_price_at(12) == 17
    edit = catalog_pb2.PutProductRequest(product=product("mug", "Mug", "15"), only=["price"])
    await shop.catalog.PutProduct(edit)
    assert await shop.read_price_at(21) == 15


async def test_a_sale_keeps_its_regular_price_until_the_price_is_edited(
    shop: ImportingShop,
) -> None:
    request = catalog_pb2.GetStoredProductRequest(product_id="mug")
    await shop.load(SALE)
    assert await shop.read_price_at(11) == 15
    stored = await shop.catalog.GetStoredProduct(request)
    assert stored.product.regular_price == money("20")
    assert not stored.product.listings
    assert [each.price for each in stored.scheduled_prices] == [money("20")]
    edit = catalog_pb2.PutProductRequest(product=product("mug", "Mug", "18"), only=["price"])
    assert not (await shop.catalog.PutProduct(edit)).HasField("regular_price")
    assert not (await shop.catalog.GetStoredProduct(request)).scheduled_prices


async def test_shopifys_compare_at_price_is_the_regular_price(shop: ImportingShop) -> None:
    header = "Handle,Title,Option1 Name,Option1 Value,Variant Price,Variant Compare At Price"
    await shop.load(f"{header}\na,A,,,5.00,8.00\nb,B,,,5.00,4.00\nc,C,,,5.00,n/a\nd,D,,,5.00,")
    listed = (await shop.catalog.ListProducts(catalog_pb2.ListProductsRequest())).products
    assert {each.name: each.regular_price.units for each in listed} == {
        "A": 8,
        "B": 0,
        "C": 0,
        "D": 0,
    }


@pytest.mark.parametrize(("units", "expected"), [(10, [5, 5, 0]), (12, [5, 5, 2])])
async def test_a_new_variant_gets_no_shared_units_that_others_have(
    shop: ImportingShop, units: int, expected: list[int]
) -> None:
    text = "Type,SKU,Name,Stock,Regular price,Parent,Attribute 1 name,Attribute 1 value(s)\n"
    text += 'variable,tee,Tee,{},,,Size,"S, M, L"\n'
    rows = [f"variation,{size},Tee,,9,tee,Size,{size}\n" for size in "SML"]
    await shop.load(text.format(10) + "".join(rows[:2]))
    await shop.load(text.format(units) + "".join(rows))
    inventory = shop.peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
    found = await inventory.GetAvailability(
        inventory_pb2.GetAvailabilityRequest(product_ids=[*"SML"]), timeout=30
    )
    assert [each.on_hand for each in found.stocks] == expected


async def test_an_invalid_schedule_writes_nothing(shop: ImportingShop) -> None:
    request = catalog_pb2.BatchPutProductsRequest(products=[product("mug")])
    request.scheduled_prices.add(product_id="cup", at_ms=1, price=money("1"))
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        await shop.catalog.BatchPutProducts(request)
    assert raised.value.code() == grpc.StatusCode.INVALID_ARGUMENT
    assert not (await shop.catalog.ListProducts(catalog_pb2.ListProductsRequest())).products


async def test_a_later_import_withdraws_and_restores_a_product(shop: ImportingShop) -> None:
    text = "sku,name,price,stock,status\nmug,Mug,5,2,{}\nidea,Idea,1,1,draft"
    assert await shop.load(text.format("active")) == {"created": 1, "stocked": 1}
    assert await shop.load(text.format("archived")) == {"removed": 1}
    assert not (await shop.catalog.ListProducts(catalog_pb2.ListProductsRequest())).products
    assert await shop.load(text.format("archived")) == {}
    assert await shop.load(text.format("active")) == {"created": 1}


async def test_images_are_copied_and_a_failure_keeps_the_old_ones(shop: ImportingShop) -> None:
    files = {"/a.png": b"\x89PNG\r\n\x1a\n" + bytes(300_000), "/b.gif": b"GIF89a"}
    media_ids = [hashlib.sha256(data).hexdigest() for data in files.values()]
    site = httpx.MockTransport(lambda request: httpx.Response(200, content=files[request.url.path]))
    shop.file.write_text('sku,name,price,images\nmug,Mug,5,"a.png, b.gif"\ncup,Cup,4,a.png')

    async def load() -> list[str]:
        options = ReadOptions(image_base="https://old.test")
        contents = read_product_file(shop.file, None, None, options)
        async with httpx.AsyncClient(transport=site) as http:
            failures = await copy_images(contents, shop.peers, http)
        await ProductLoader(shop.peers, default_stock=None, reset_stock=False).load(contents)
        mug = await shop.catalog.GetProduct(catalog_pb2.GetProductRequest(product_id="mug"))
        assert [each.media_id for each in mug.media] == media_ids
        return list(failures)

    assert await load() == []
    files["/b.gif"] = b"<html>Log in</html>"
    (failure,) = await load()
    assert "https://old.test/b.gif" in failure


async def test_a_compressed_download_is_bounded(
    shop: ImportingShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    def serve(request: httpx.Request) -> httpx.Response:
        path, headers = request.url.path, {"content-encoding": "gzip"}
        if path == "/moved":
            return httpx.Response(302, headers={"location": "/10"})
        body = httpx.ByteStream(gzip.compress(b"GIF89a" + bytes(int(path[1:]))))
        return httpx.Response(200, headers=headers, stream=body)

    monkeypatch.setattr("dynamo_shop.tools.importer.images.IMAGE_BYTES_MAX", 1000)
    shop.file.write_text("sku,name,price,images\nmug,Mug,5,moved\ncup,Cup,4,1000")
    contents = read_product_file(shop.file, None, None, ReadOptions(image_base="https://old.test"))
    async with httpx.AsyncClient(transport=httpx.MockTransport(serve)) as http:
        (failure,) = await copy_images(contents, shop.peers, http)
    assert "/1000: it expands" in failure
    (image,) = contents.products[0].product.media
    assert image.media_id == hashlib.sha256(b"GIF89a" + bytes(10)).hexdigest()


async def test_prices_do_not_wait_for_their_timers(shop: ImportingShop) -> None:
    async def read_prices(minute: int) -> set[int]:
        shop.now = START + timedelta(minutes=minute)
        batch = catalog_pb2.BatchGetProductsRequest(product_ids=["mug"])
        (sold,) = (await shop.catalog.BatchGetProducts(batch)).products
        get = catalog_pb2.GetStoredProductRequest(product_id="mug")
        return {sold.price.units, (await shop.catalog.GetStoredProduct(get)).product.price.units}

    await shop.load(SALE)
    assert [await read_prices(minute) for minute in (9, 10)] == [{20}, {15}]
    assert await shop.read_price_at(11) == 15
    assert [await read_prices(minute) for minute in (19, 20, 43_200)] == [{15}, {20}, {20}]
    again = catalog_pb2.PutProductRequest(product=product("mug", price="15"), only=["price"])
    await shop.catalog.PutProduct(again)
    assert await read_prices(43_201) == {15}, "staff have chosen it after the sale"


async def test_simultaneous_resets_of_the_stock_do_not_add_up(shop: ImportingShop) -> None:
    await shop.load("sku,name,price,stock\nmug,Mug,5,5")
    shop.file.write_text("sku,name,price,stock\nmug,Mug,5,100")
    contents = read_product_file(shop.file, None, None, ReadOptions())
    loaders = [ProductLoader(shop.peers, default_stock=None, reset_stock=True) for _ in range(2)]
    await asyncio.gather(*(each.load(contents) for each in loaders))
    inventory = shop.peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
    request = inventory_pb2.GetAvailabilityRequest(product_ids=["mug"])
    assert (await call_peer(inventory.GetAvailability, request, 30_000)).stocks[0].on_hand == 100


async def test_a_refused_reset_names_its_product(shop: ImportingShop) -> None:
    await shop.load("sku,name,price,stock\ncup,Cup,5,9\nmug,Mug,5,9")
    inventory = shop.peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
    move = inventory_pb2.TransferRequest(
        product_id="mug",
        from_warehouse_id=DEFAULT_WAREHOUSE,
        to_warehouse_id="east",
        quantity=8,
        request_id="move",
    )
    await call_peer(inventory.Transfer, move, 30_000)
    reset = inventory_pb2.BatchSetStockRequest(units={"cup": 2, "mug": 2}, reset_id="count")
    with pytest.raises(PeerFailed, match="'mug'"):
        await call_peer(inventory.BatchSetStock, reset, 30_000)
