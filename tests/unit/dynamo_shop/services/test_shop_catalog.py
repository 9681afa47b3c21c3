"""Product validation, encoding and concurrent updates."""

import asyncio
from typing import Any

import grpc.aio
import pytest
from shop.server import FakeTables, running_shop

from dynamo_client import MSGPACK
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded, UnreadableValue
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.products.categories import CATEGORIES_MAX
from dynamo_shop.services.catalog.logic import (
    BATCH_MAX,
    PRODUCT_BYTES_MAX,
    Product,
    as_value,
    check_batch,
    check_product,
    from_value,
)
from dynamo_shop.services.catalog.merging import NOTHING, resolve_product

MUG = Product("mug-1", "Mug", "For tea.", "mug.jpg", Money.of("USD", "8.99"), ("kitchen",))


def test_valid_product_is_accepted() -> None:
    check_product(MUG)
    check_product(MUG._replace(price=Money("JPY", 0), categories=("c",) * CATEGORIES_MAX))


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"product_id": "a b"}, "product_id"),
        ({"product_id": "x" * 65}, "product_id"),
        ({"name": ""}, "name"),
        ({"price": Money("USD", -1)}, "price"),
    ],
)
def test_invalid_product_is_rejected(changes: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        check_product(MUG._replace(**changes))
    assert caught.value.field == f"product.{field}"


def test_product_size_limits() -> None:
    spare = PRODUCT_BYTES_MAX - len(MSGPACK.encode(as_value(MUG)))
    check_product(MUG._replace(description="x" * spare))
    with pytest.raises(LimitExceeded, match="at most 65,536"):
        check_product(MUG._replace(description="x" * PRODUCT_BYTES_MAX))
    with pytest.raises(LimitExceeded, match="33 categories"):
        check_product(MUG._replace(categories=("c",) * (CATEGORIES_MAX + 1)))


def test_product_batch_limit() -> None:
    check_batch(["p"] * BATCH_MAX)
    with pytest.raises(LimitExceeded, match="51 products exceed the limit of 50"):
        check_batch(["p"] * (BATCH_MAX + 1))
    with pytest.raises(InvalidArgument, match="empty"):
        check_batch([])
    with pytest.raises(InvalidArgument, match="is not a valid id"):
        check_batch(["p", ""])


def test_a_stored_product_reads_back() -> None:
    assert resolve_product([MSGPACK.decode(MSGPACK.encode(as_value(MUG)))]) == MUG


def test_a_removed_product_is_not_found() -> None:
    assert resolve_product([]) is None
    assert resolve_product([MSGPACK.decode(MSGPACK.encode(NOTHING.remove(1).as_value()))]) is None


@pytest.mark.parametrize("value", [None, 5, [], [2], [2, *as_value(MUG)[1:]], ["apples"]])
def test_malformed_product_is_unreadable(value: object) -> None:
    with pytest.raises(UnreadableValue):
        from_value(value)


def test_siblings_without_stamps_are_unreadable() -> None:
    with pytest.raises(UnreadableValue, match="without a stamp"):
        resolve_product([as_value(MUG), as_value(MUG)])


def test_concurrent_update_does_not_undo_a_removal() -> None:
    mug, cup = NOTHING.replace(MUG, 1), MUG._replace(name="Cup")
    for removed in (mug.remove(2), NOTHING.remove(2)):
        both = removed.merge(mug.replace(cup, 3))
        assert both.product == cup._replace(is_removed=True)
        assert both.replace(cup, 0).product == cup


async def test_concurrent_field_updates_both_survive() -> None:
    tables, both_write = FakeTables(), asyncio.Barrier(2)
    tables.known.clear()

    async def synchronize_writes(table: str, writes: bool) -> None:
        if writes and table == "shop_product":
            await both_write.wait()

    async def put(*only: str, **fields: Any) -> Any:
        product = catalog_pb2.Product(product_id="mug", **fields)
        request = catalog_pb2.PutProductRequest(product=product, only=only)
        return await shop.catalog.PutProduct(request)

    async with running_shop(tables=tables) as shop:
        with pytest.raises(grpc.aio.AioRpcError, match="NOT_FOUND"):
            await put("featured", featured=True)
        assert not tables.table("shop_featured").dump()
        old, new = as_message(MUG.price), as_message(Money.of("EUR", 5))
        await put(name="Mug", price=old)
        no_faults, tables.fault_hook = tables.fault_hook, synchronize_writes
        await asyncio.gather(put(name="Cup", price=old), put("price", price=new))
        tables.fault_hook = no_faults
        assert len(shop.product_table.dump()[b"mug", b""]) == 2
        read = await shop.catalog.GetProduct(catalog_pb2.GetProductRequest(product_id="mug"))
        assert (read.name, read.price) == ("Cup", new)
        read.featured = True
        assert await put("featured", featured=True) == read
        assert len(shop.product_table.dump()[b"mug", b""]) == 1
        assert tables.dump()["shop_featured"]
        for wrong in ("name", "removed"):
            with pytest.raises(grpc.aio.AioRpcError, match="INVALID_ARGUMENT"):
                await put(wrong)
