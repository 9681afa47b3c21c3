"""Rebuilding restores dropped, damaged and stale read models exactly."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from shop.store import MemoryStore

from dynamo_protos.shop import order_pb2
from dynamo_shop.cli.rebuild import rebuild_all, verify_all
from dynamo_shop.domain.money import Money
from dynamo_shop.domain.order_numbers import derive_order_number
from dynamo_shop.services.catalog.logic import Product
from dynamo_shop.services.catalog.merging import NOTHING
from dynamo_shop.services.order.logic import as_value as order_value
from dynamo_shop.services.order.records import index_sort_key
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.store.read_models import ReadModel, Row, digest, rebuild_model
from dynamo_shop.store.tables import TableSpec

MODELS = [model for service in SERVICES.values() for model in service.read_models]


async def build_store() -> Any:
    """Orders and products, with their read models as the services write them."""
    store = MemoryStore()
    for number in range(20):
        order = order_pb2.Order(
            order_id=f"o{number}", user_id=f"u{number % 3}", placed_ms=10**12 + number
        )
        order.total.currency_code = order.shipping_cost.currency_code = "USD"
        order.returns.add(return_id="closed", state="RETURN_STATE_REFUNDED", refund=order.total)
        order.returns.add(return_id="r", state=order_pb2.RETURN_STATE_REQUESTED)
        await store.table("shop_open_return").put(
            "open", None, sort_key=f"{index_sort_key(order)}/r"
        )
        await store.strong("shop_order").put(order.order_id, order_value(order))
        await store.table("shop_order_of_user").put(
            order.user_id, None, sort_key=index_sort_key(order)
        )
        for key in ("all", f"number/{derive_order_number(order.order_id)}"):
            await store.table("shop_order_index").put(key, None, sort_key=index_sort_key(order))
        is_featured = number % 2 == 0
        texts = (f"p{number}", "a name", "", "")
        product = Product(*texts, Money("USD", number), (), is_featured, group_id="group")
        value = NOTHING.replace(product, 1).as_value()
        await store.table("shop_product").put(product.product_id, value)
        await store.table("shop_variant").put("group", None, sort_key=product.product_id)
        if is_featured:
            await store.table("shop_featured").put("featured", None, sort_key=product.product_id)
    return store


@pytest.mark.parametrize("model", MODELS, ids=lambda model: model.table.name)
async def test_rebuild_restores_the_digest(model: ReadModel) -> None:
    tables = await build_store()
    before, table = await digest(model, tables), tables.table(model.table.name)
    assert (await rebuild_model(model, tables))[1:] == (0, 0), "correct rows are not rewritten"
    lost = dict(table.items)
    table.items.clear()
    assert await digest(model, tables) != before
    assert (await rebuild_model(model, tables)).written == len(lost)
    assert await digest(model, tables) == before
    await table.put("nobody", None, sort_key="knows")
    assert (await rebuild_model(model, tables)).removed == 1
    assert await digest(model, tables) == before


async def test_rebuild_keeps_concurrently_written_rows() -> None:
    """The index row exists before the first source scan, its source row only afterwards."""
    tables, scans = await build_store(), 0

    async def rows(_: Any) -> AsyncIterator[Row]:
        nonlocal scans
        scans += 1
        if scans > 1:
            yield Row(b"ann", b"1/o1", None)

    await tables.table("new").put("ann", None, sort_key="1/o1")
    model = ReadModel(TableSpec("new", "lww"), rows)
    assert (await rebuild_model(model, tables)).removed == 0


async def test_rebuild_command_detects_and_repairs_a_mismatch(
    capsys: pytest.CaptureFixture[str],
) -> None:
    tables = await build_store()
    assert await verify_all(tables)
    await tables.table("shop_featured").put("featured", None, sort_key="unknown")
    assert not await verify_all(tables)
    assert "shop_featured: different" in capsys.readouterr().out
    assert await rebuild_all(tables)
    assert "shop_featured: 10 rows, 0 written, 1 removed" in capsys.readouterr().out
    assert await verify_all(tables)
