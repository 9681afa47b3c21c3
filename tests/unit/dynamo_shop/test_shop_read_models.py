"""Read models that were dropped, damaged or left behind are made anew, equal to the last bit."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from shop_store import MemoryStore

from dynamo_protos.shop import order_pb2
from dynamo_shop.catalog.logic import Product
from dynamo_shop.catalog.logic import as_value as product_value
from dynamo_shop.cli.rebuild import rebuilt, verified
from dynamo_shop.domain.money import Money
from dynamo_shop.order.logic import as_value as order_value
from dynamo_shop.order.servicer import place_of
from dynamo_shop.services import SERVICES
from dynamo_shop.store.read_models import ReadModel, Row, digest, rebuild
from dynamo_shop.store.tables import TableSpec

MODELS = [model for service in SERVICES.values() for model in service.read_models]


async def a_shop() -> Any:
    """Orders and products, with their read models as the services write them."""
    store = MemoryStore()
    for number in range(20):
        order = order_pb2.Order(
            order_id=f"o{number}", user_id=f"u{number % 3}", placed_ms=10**12 + number
        )
        await store.strong("shop_order").put(order.order_id, order_value(order))
        await store.table("shop_order_of_user").put(order.user_id, None, sort_key=place_of(order))
        is_featured = number % 2 == 0
        texts = (f"p{number}", "a name", "", "")
        product = Product(*texts, Money("USD", number), (), is_featured)
        await store.table("shop_product").put(product.product_id, product_value(product))
        if is_featured:
            await store.table("shop_featured").put("featured", None, sort_key=product.product_id)
    return store


@pytest.mark.parametrize("model", MODELS, ids=lambda model: model.table.name)
async def test_a_read_model_is_made_anew(model: ReadModel) -> None:
    tables = await a_shop()
    before, table = await digest(model, tables), tables.table(model.table.name)
    assert (await rebuild(model, tables))[1:] == (0, 0), "what is right is left alone"
    lost = dict(table.items)
    table.items.clear()
    assert await digest(model, tables) != before
    assert (await rebuild(model, tables)).written == len(lost)
    assert await digest(model, tables) == before
    await table.put("nobody", None, sort_key="knows")
    assert (await rebuild(model, tables)).removed == 1
    assert await digest(model, tables) == before


async def test_what_was_written_while_all_is_made_anew_stays() -> None:
    """Its row is there before the first look at the truth, and the truth a moment later."""
    tables, looks = await a_shop(), 0

    async def rows(_: Any) -> AsyncIterator[Row]:
        nonlocal looks
        looks += 1
        if looks > 1:
            yield Row(b"ann", b"1/o1", None)

    await tables.table("new").put("ann", None, sort_key="1/o1")
    model = ReadModel(TableSpec("new", "lww"), rows)
    assert (await rebuild(model, tables)).removed == 0


async def test_the_command_finds_what_is_wrong_and_mends_it(
    capsys: pytest.CaptureFixture[str],
) -> None:
    tables = await a_shop()
    assert await verified(tables)
    await tables.table("shop_featured").put("featured", None, sort_key="unknown")
    assert not await verified(tables)
    assert "shop_featured: different" in capsys.readouterr().out
    assert await rebuilt(tables)
    assert "shop_featured: 10 rows, 0 written, 1 removed" in capsys.readouterr().out
    assert await verified(tables)
