"""Input and output of `dynamo-shop learn`."""

import gzip
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from shop_store import FAILURE, MemoryStore

from dynamo_client import OutcomeUnknown
from dynamo_protos.shop import order_pb2
from dynamo_shop.cli.learn import (
    BATCH,
    LearningCounts,
    read_file_baskets,
    read_order_baskets,
    store_recommendations,
)
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.order.logic import as_value

CSV = """InvoiceNo,StockCode,Quantity
1,mug,6
1,pot,1
1,mug,1
2,pot,1
2,mug,1
C3,lid,1
4,not sold so,1
"""


class Related:
    """A fake table whose first write of some keys has an unknown outcome."""

    def __init__(self) -> None:
        self.items: dict[str, list[str]] = {}
        self.writes: Counter[str] = Counter()

    async def batch_put(self, batch: list[tuple[str, list[str]]], **_: Any) -> list[Any]:
        self.items |= dict(batch)
        self.writes.update(name for name, _ in batch)
        return [
            OutcomeUnknown(FAILURE, "an operation")
            if name.endswith("3") and self.writes[name] == 1
            else b"context"
            for name, _ in batch
        ]


def test_invoices_of_a_file_are_baskets(tmp_path: Path) -> None:
    plain, gzipped = tmp_path / "a.csv", tmp_path / "a.csv.gz"
    plain.write_text(CSV)
    gzipped.write_bytes(gzip.compress(CSV.encode()))
    for file in (plain, gzipped):
        assert read_file_baskets(file) == [{"mug", "pot"}, {"mug", "pot"}]
    plain.write_text("a,b\n1,2\n")
    with pytest.raises(InvalidArgument, match="header with InvoiceNo,StockCode"):
        read_file_baskets(plain)


def test_a_spreadsheets_file_is_read(tmp_path: Path) -> None:
    """It has a byte order mark, Latin-1, and a row that ends early."""
    file = tmp_path / "a.csv"
    file.write_bytes(b"\xef\xbb\xbfInvoiceNo,StockCode,Price\n1,mug,\xa33\n2\n")
    assert read_file_baskets(file) == [{"mug"}]


def test_truncated_gzip_is_rejected(tmp_path: Path) -> None:
    file = tmp_path / "a.csv.gz"
    file.write_bytes(gzip.compress(CSV.encode())[:-12])
    with pytest.raises(InvalidArgument, match="is damaged"):
        read_file_baskets(file)


def test_basket_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo_shop.cli.learn.BASKETS_MAX", 1)
    file = tmp_path / "a.csv"
    file.write_text(CSV)
    assert len(read_file_baskets(file)) == 1


async def test_orders_of_the_shop_are_baskets() -> None:
    orders: Any = MemoryStore().strong("shop_order")
    lines = [order_pb2.OrderLine(product_id=id, quantity=2) for id in ("mug", "pot")]
    await orders.put("o1", as_value(order_pb2.Order(order_id="o1", lines=lines)))
    assert await read_order_baskets(orders) == [{"mug", "pot"}]


async def test_failed_recommendation_writes_are_retried() -> None:
    pairs = [{f"a{number}", f"b{number}"} for number in range(BATCH)]
    related: Any = Related()
    assert await store_recommendations([*pairs, *pairs], related) == LearningCounts(
        2 * BATCH, 2 * BATCH
    )
    assert related.items["a7"] == ["b7"]
    assert (len(related.items), related.writes["a7"], related.writes["a3"]) == (2 * BATCH, 1, 2)
    assert await store_recommendations([], related) == LearningCounts(0, 0)


async def test_learning_is_independent_of_basket_order() -> None:
    baskets: Any = [{f"p{number % 3}", f"q{number % 4}", "bag"} for number in range(30)]
    first: Any = Related()
    again: Any = Related()
    assert (await store_recommendations(baskets, first)).products == 8
    await store_recommendations(baskets[::-1], again)
    assert again.items == first.items
