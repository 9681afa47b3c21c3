"""The rules of a product: what it may say, and how it is stored."""

import asyncio
from typing import Any

import grpc.aio
import pytest
from shop_world import FakeTables, running_shop

from dynamo_client import MSGPACK
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.catalog.logic import (
    BATCH_MAX,
    CATEGORIES_MAX,
    PRODUCT_BYTES_MAX,
    Product,
    as_value,
    check,
    check_batch,
    from_value,
)
from dynamo_shop.catalog.merging import NOTHING, found
from dynamo_shop.domain.errors import Full, Refused, Unreadable
from dynamo_shop.domain.money import Money, as_message

MUG = Product("mug-1", "Mug", "For tea.", "mug.jpg", Money.of("USD", "8.99"), ("kitchen",))


def test_a_product_passes() -> None:
    check(MUG)
    check(MUG._replace(price=Money("JPY", 0), categories=("c",) * CATEGORIES_MAX))


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"product_id": "a b"}, "product_id"),
        ({"product_id": "x" * 65}, "product_id"),
        ({"name": ""}, "name"),
        ({"price": Money("USD", -1)}, "price"),
    ],
)
def test_a_wrong_product_is_refused(changes: dict[str, Any], field: str) -> None:
    with pytest.raises(Refused) as caught:
        check(MUG._replace(**changes))
    assert caught.value.field == f"product.{field}"


def test_a_product_has_so_many_bytes() -> None:
    spare = PRODUCT_BYTES_MAX - len(MSGPACK.encode(as_value(MUG)))
    check(MUG._replace(description="x" * spare))
    with pytest.raises(Full, match="at most 65,536"):
        check(MUG._replace(description="x" * PRODUCT_BYTES_MAX))
    with pytest.raises(Full, match="33 categories"):
        check(MUG._replace(categories=("c",) * (CATEGORIES_MAX + 1)))


def test_a_batch_has_so_many_products() -> None:
    check_batch(["p"] * BATCH_MAX)
    with pytest.raises(Full, match="51 products are more than 50"):
        check_batch(["p"] * (BATCH_MAX + 1))
    with pytest.raises(Refused, match="empty"):
        check_batch([])
    with pytest.raises(Refused, match="is no id"):
        check_batch(["p", ""])


def test_a_stored_product_reads_back() -> None:
    assert found([MSGPACK.decode(MSGPACK.encode(as_value(MUG)))]) == MUG


def test_a_removed_product_is_not_found() -> None:
    assert found([]) is None
    assert found([MSGPACK.decode(MSGPACK.encode(NOTHING.removed(1).as_value()))]) is None


@pytest.mark.parametrize("value", [None, 5, [], [2], [2, *as_value(MUG)[1:]], ["apples"]])
def test_what_is_no_product_is_told(value: object) -> None:
    with pytest.raises(Unreadable):
        from_value(value)


def test_siblings_without_stamps_are_not_chosen_from() -> None:
    with pytest.raises(Unreadable, match="without a stamp"):
        found([as_value(MUG), as_value(MUG)])


def test_a_change_beside_a_removal_brings_nothing_back() -> None:
    mug, cup = NOTHING.replaced(MUG, 1), MUG._replace(name="Cup")
    for removed in (mug.removed(2), NOTHING.removed(2)):
        both = removed.merged(mug.replaced(cup, 3))
        assert both.product == cup._replace(is_removed=True)
        assert both.replaced(cup, 0).product == cup


async def test_two_who_edit_one_product_both_have_their_way() -> None:
    tables, both_write = FakeTables(), asyncio.Barrier(2)
    tables.known.clear()

    async def side_by_side(table: str, writes: bool) -> None:
        if writes:
            await both_write.wait()

    async def put(*only: str, **said: Any) -> Any:
        product = catalog_pb2.Product(product_id="mug", **said)
        request = catalog_pb2.PutProductRequest(product=product, only=only)
        return await shop.catalog.PutProduct(request)

    async with running_shop(tables=tables) as shop:
        with pytest.raises(grpc.aio.AioRpcError, match="NOT_FOUND"):
            await put("featured", featured=True)
        assert not tables.told()["shop_featured"]
        old, new = as_message(MUG.price), as_message(Money.of("EUR", 5))
        await put(name="Mug", price=old)
        calm, tables.disturb = tables.disturb, side_by_side
        await asyncio.gather(put(name="Cup", price=old), put("price", price=new))
        tables.disturb = calm
        assert len(shop.product_table.told()[b"mug", b""]) == 2
        read = await shop.catalog.GetProduct(catalog_pb2.GetProductRequest(product_id="mug"))
        assert (read.name, read.price) == ("Cup", new)
        read.featured = True
        assert await put("featured", featured=True) == read
        assert len(shop.product_table.told()[b"mug", b""]) == 1
        assert tables.told()["shop_featured"]
        for wrong in ("name", "removed"):
            with pytest.raises(grpc.aio.AioRpcError, match="INVALID_ARGUMENT"):
                await put(wrong)
