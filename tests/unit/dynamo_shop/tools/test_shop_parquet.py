"""The Parquet export without a change stream, and SQL. test_shop_analytics.py uses real nodes."""

import shutil
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyarrow.parquet as pq
import pytest
from shop.store import MemoryStore
from typer.testing import CliRunner

from dynamo.errors import Code, Failure
from dynamo_client import CursorTooOld
from dynamo_protos.shop.common_pb2 import Address, Money
from dynamo_protos.shop.order_pb2 import Order, OrderLine
from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import InProgress, InvalidArgument, NotFound, UnreadableValue
from dynamo_shop.tools.batch.export import export
from dynamo_shop.tools.batch.parquet import ParquetWriter, open_writer, run_query

PRICE = Money(currency_code="EUR", units=10**15, nanos=1)


def watch_expired(cursor: bytes | None = None) -> Any:
    async def begin() -> None:
        """The cursor is fixed."""

    async def more() -> None:
        raise CursorTooOld(Failure(Code.CURSOR_TOO_OLD))

    return SimpleNamespace(begin=begin, more=more, cursor=b"old")


@pytest.fixture
def store() -> Any:
    store: Any = MemoryStore()
    store.strong("shop_order").watch = store.strong("shop_payment").watch = watch_expired
    return store


async def add_order(store: Any, id: str, **fields: Any) -> None:
    """Store it in the previous release's format, which has no events."""
    order = Order(
        order_id=id,
        user_id="secret",
        email="secret@example.com",
        address=Address(street_address="secret", city="secret", country="France"),
        lines=[OrderLine(product_id="mug", quantity=1, price=PRICE)],
        total=PRICE,
        shipping_cost=Money(currency_code="EUR"),
        **fields,
    )
    await store.strong("shop_order").put(id, [1, order.SerializeToString()])


async def run_export(store: Any, directory: Path) -> int:
    with open_writer(directory) as writer:
        return (await export(store, writer))["orders"]


async def test_old_orders_are_exported_once_exactly_and_anonymously(
    store: Any, tmp_path: Path
) -> None:
    directory = tmp_path / "it's [a] *"
    for id in "ab":
        await add_order(store, id)
        assert [await run_export(store, directory) for _ in range(2)] == [1, 0]
    _, rows = run_query(directory, "SELECT country, sum(total) FROM orders GROUP BY ALL")
    assert rows == [("FR", Decimal("2000000000000000.000000002"))]
    _, rows = run_query(directory, "FROM orders NATURAL JOIN order_lines NATURAL JOIN order_events")
    assert len(rows) == 2
    assert "secret" not in str(rows)


async def test_an_interrupted_export_is_completed(
    store: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await add_order(store, "a")
    append = ParquetWriter.append

    def fail_on_orders(self: ParquetWriter, name: str, rows: Any) -> int:
        if name == "orders" and rows:
            raise OSError("disk full")
        return append(self, name, rows)

    with monkeypatch.context() as patch:
        patch.setattr(ParquetWriter, "append", fail_on_orders)
        with pytest.raises(OSError, match="disk full"):
            await run_export(store, tmp_path)
    assert await run_export(store, tmp_path) == 1
    assert run_query(tmp_path, "SELECT count(*) FROM order_lines")[1] == [(1,)]


async def test_query_output_and_errors(store: Any, tmp_path: Path) -> None:
    with pytest.raises(NotFound, match="analytics export"):
        run_query(tmp_path, "FROM orders")
    await run_export(store, tmp_path)
    query = ["analytics", "query", "--directory", str(tmp_path)]
    assert CliRunner().invoke(app, query).stdout == "currency,captured,refunded,net\n"
    output = CliRunner().invoke(app, [*query, "SELECT 1.500 a, chr(27) b, NULL c"]).stdout
    assert output.startswith("a,b,c\n1.50,")
    assert "\x1b" not in output
    for sql in ("", "FROM nothing", "SELEC 1"):
        with pytest.raises(InvalidArgument):
            run_query(tmp_path, sql)
    with open_writer(tmp_path), pytest.raises(InProgress):
        await run_export(store, tmp_path)
    next((tmp_path / "orders").iterdir()).write_bytes(b"damaged")
    with pytest.raises(UnreadableValue, match="--full"):
        run_query(tmp_path, "FROM orders")


async def test_files_of_an_earlier_release_get_tax_and_discount(store: Any, tmp_path: Path) -> None:
    for id in ("=kept", "lost"):
        await add_order(store, id)
    await run_export(store, tmp_path)
    for name, count in (("orders", 6), ("order_lines", 5)):
        for file in (tmp_path / name).glob("*.parquet"):
            pq.write_table(pq.read_table(file).select(range(count)), file)
    await store.strong("shop_order").delete("lost")
    assert [await run_export(store, tmp_path) for _ in range(2)] == [0, 0]
    for name in ("orders", "order_lines"):
        _, rows = run_query(tmp_path, f"SELECT order_id, discount, tax FROM {name} ORDER BY 1")
        assert rows == [("=kept", 0, 0), ("lost", None, None)]
    query = ["analytics", "query", "SELECT min(order_id), -1 FROM orders"]
    result = CliRunner().invoke(app, [*query, "--directory", str(tmp_path)])
    assert result.stdout.splitlines()[1] == "'=kept,-1"


async def test_an_export_of_an_earlier_release_gains_its_credits(
    store: Any, tmp_path: Path
) -> None:
    await add_order(store, "a", fulfilment_state="FULFILMENT_STATE_CANCELLED")
    await run_export(store, tmp_path)
    shutil.rmtree(tmp_path / "order_credits")
    assert run_query(tmp_path, "SELECT order_id FROM orders")[1] == [("a",)]
    await run_export(store, tmp_path)
    query = "SELECT order_id FROM orders JOIN order_credits USING (order_id, total)"
    assert run_query(tmp_path, query)[1] == [("a",)]
