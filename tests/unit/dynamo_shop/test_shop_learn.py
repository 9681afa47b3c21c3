"""What `dynamo-shop learn` reads and writes; the similarity itself is in test_shop_shelves.py."""

import gzip
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from shop_store import FAILURE, MemoryStore

from dynamo_client import OutcomeUnknown
from dynamo_protos.shop import order_pb2
from dynamo_shop.cli import learn as learning
from dynamo_shop.cli.learn import BATCH, Learned, baskets_in, baskets_of, learn
from dynamo_shop.domain.errors import Refused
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
    """The table; every batch leaves open what became of some, the first time."""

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
    plain, packed = tmp_path / "a.csv", tmp_path / "a.csv.gz"
    plain.write_text(CSV)
    packed.write_bytes(gzip.compress(CSV.encode()))
    for file in (plain, packed):
        assert baskets_in(file) == [{"mug", "pot"}, {"mug", "pot"}]
    plain.write_text("a,b\n1,2\n")
    with pytest.raises(Refused, match="header with InvoiceNo,StockCode"):
        baskets_in(plain)


def test_a_spreadsheets_file_is_read(tmp_path: Path) -> None:
    """It has a byte order mark, Latin-1, and a row that ends early."""
    file = tmp_path / "a.csv"
    file.write_bytes(b"\xef\xbb\xbfInvoiceNo,StockCode,Price\n1,mug,\xa33\n2\n")
    assert baskets_in(file) == [{"mug"}]


def test_a_packed_file_that_was_cut_off_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "a.csv.gz"
    file.write_bytes(gzip.compress(CSV.encode())[:-12])
    with pytest.raises(Refused, match="is damaged"):
        baskets_in(file)


def test_so_many_baskets_are_looked_at(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(learning, "BASKETS_MAX", 1)
    file = tmp_path / "a.csv"
    file.write_text(CSV)
    assert len(baskets_in(file)) == 1


async def test_orders_of_the_shop_are_baskets() -> None:
    orders: Any = MemoryStore().strong("shop_order")
    lines = [order_pb2.OrderLine(product_id=id, quantity=2) for id in ("mug", "pot")]
    await orders.put("o1", as_value(order_pb2.Order(order_id="o1", lines=lines)))
    assert await baskets_of(orders) == [{"mug", "pot"}]


async def test_all_is_written_though_some_answers_are_lost() -> None:
    pairs = [{f"a{number}", f"b{number}"} for number in range(BATCH)]
    related: Any = Related()
    assert await learn([*pairs, *pairs], related) == Learned(2 * BATCH, 2 * BATCH)
    assert related.items["a7"] == ["b7"]
    assert (len(related.items), related.writes["a7"], related.writes["a3"]) == (2 * BATCH, 1, 2)
    assert await learn([], related) == Learned(0, 0)


async def test_what_was_learned_and_dropped_is_learned_again_the_same() -> None:
    baskets: Any = [{f"p{number % 3}", f"q{number % 4}", "bag"} for number in range(30)]
    first: Any = Related()
    again: Any = Related()
    assert (await learn(baskets, first)).products == 8
    await learn(baskets[::-1], again)
    assert again.items == first.items
