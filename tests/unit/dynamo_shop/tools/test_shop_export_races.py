"""An export's row keeps a change that lands between the import's check and its write."""

import asyncio
import csv
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from shop.imports import Merchant, Result, running_merchant

from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.tools.importer import loading
from dynamo_shop.tools.importer.batching import call_once

WRITES = {"price": "BatchPutProductsRequest", "stock": "BatchSetStockRequest"}


@pytest.fixture
async def merchant(tmp_path: Path) -> AsyncIterator[Merchant]:
    async with running_merchant(tmp_path) as merchant:
        await merchant.load("sku,name,price,stock", "mug,Mug,5,5", "pot,Pot,5,5")
        yield merchant


def load_edited(merchant: Merchant, export: Path, **cells: str) -> Awaitable[Result]:
    """Put the cells into every row."""
    lines = export.read_text(encoding="utf-8-sig").splitlines()
    rows = [row | cells for row in csv.DictReader(lines)]
    return merchant.load(lines[0], *(",".join(row.values()) for row in rows), reset=True)


async def read_values(merchant: Merchant, title: str) -> list[float]:
    found = sorted((await merchant.read()).items())
    return [each.units if title == "stock" else float(each.prices[0]) for _, each in found]


def run_before_writes(patch: pytest.MonkeyPatch, title: str, rival: Awaitable[object]) -> None:
    """Hold back the import's writes of this column until the rival has finished."""
    tasks: list[asyncio.Future[object]] = []

    async def run_rival() -> None:
        patch.undo()
        await rival

    async def call(method: Callable[..., Any], request: Any, service: str) -> Any:
        if request.DESCRIPTOR.name == WRITES[title]:
            if not tasks:
                tasks.append(asyncio.create_task(run_rival()))
            await tasks[0]
        return await call_once(method, request, service)

    patch.setattr(loading, "call_once", call)


@pytest.mark.parametrize("title", WRITES)
@pytest.mark.parametrize(("value", "refused"), [(8, 2), (6, 0)])
async def test_the_later_of_two_imports_is_refused_if_it_differs(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch, title: str, value: int, refused: int
) -> None:
    file = await merchant.export()
    run_before_writes(monkeypatch, title, load_edited(merchant, file, **{title: str(value)}))
    for _ in range(2):
        result = await load_edited(merchant, file, **{title: "6"})
        assert await read_values(merchant, title) == [value, value]
        assert len(result.problems) == result.counts.get("invalid", 0) == refused


@pytest.mark.parametrize("title", WRITES)
async def test_only_the_changed_product_is_refused(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch, title: str
) -> None:
    run_before_writes(monkeypatch, title, merchant.load(f"sku,{title}", "mug,8", reset=True))
    result = await load_edited(merchant, await merchant.export(), **{title: "6"})
    assert await read_values(merchant, title) == [8, 6]
    assert ["'mug'" in each for each in result.problems] == [True]


async def test_a_product_that_was_created_meanwhile_stays(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async with running_merchant(tmp_path) as other:
        run_before_writes(monkeypatch, "price", other.load("sku,name,price", "mug,Mug,8"))
        result = await other.load_file(await merchant.export())
        assert await read_values(other, "price") == [8, 5]
        assert len(result.problems) == 1


async def test_units_that_were_sold_and_packed_meanwhile_are_subtracted(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch
) -> None:
    compare, call = loading.ProductLoader.compare, merchant.office.call

    async def compare_and_sell(*args: Any) -> None:
        await compare(*args)
        lines = [{"product_id": "mug", "quantity": 2}]
        await call("inventory.Reserve", reservation_id="r", lines=lines, ttl_ms=60_000)
        await call("inventory.Commit", reservation_id="r")

    monkeypatch.setattr(loading.ProductLoader, "compare", compare_and_sell)
    assert not (await load_edited(merchant, await merchant.export(), stock="9")).problems
    assert await read_values(merchant, "stock") == [7, 9]


async def test_a_retry_does_not_conflict_with_its_own_write(
    merchant: Merchant, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_reply(method: Callable[..., Any], request: Any, service: str) -> Any:
        response = await call_once(method, request, service)
        if request.DESCRIPTOR.name == WRITES["price"]:
            monkeypatch.undo()
            raise PeerFailed("UNAVAILABLE", "", "the reply was lost", True)
        return response

    monkeypatch.setattr(loading, "call_once", lose_reply)
    result = await load_edited(merchant, await merchant.export(), price="6", stock="7")
    assert (result.counts, result.problems) == ({"updated": 2, "stocked": 2}, [])
