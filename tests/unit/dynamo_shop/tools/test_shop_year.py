"""Replay of real invoices: handling of irregular lines, and agreement with the file."""

from decimal import Decimal
from importlib.resources import as_file, files
from pathlib import Path
from typing import Any

import pytest
from shop.server import whole_shop

from dynamo_bench.harness.retail.accounts import ANONYMOUS, Line, Order, parse_orders
from dynamo_bench.harness.retail.dataset import read_rows
from dynamo_bench.shop.year.plan import PIECES_MAX, PRODUCTS_MAX, Purchase, Return, YearPlan
from dynamo_bench.shop.year.replay import SAMPLE_PRODUCTS, YearReplayer, find_real_product
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc, common_pb2, vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.products.samples import read_sample_products


def order(*lines: tuple[str, int, str], invoice: str = "1", customer: str = "ann") -> Order:
    found = [Line(code, "a thing", pieces, price) for code, pieces, price in lines]
    return Order(customer, "2010-12-01 08:00:00", invoice, "UK", found)


def test_irregular_lines_are_skipped_and_counted() -> None:
    plan = YearPlan(
        [
            order(("A", 1, "2.55"), customer=ANONYMOUS),
            order(
                ("A", 1, "0.0"), ("B", 1, "0.001"), ("C", -1, "1.0"), ("D", PIECES_MAX + 1, "1.0")
            ),
            order(("A", -1, "2.55"), invoice="C2"),
        ]
    )
    assert (plan.steps, plan.lines, sum(plan.left_out.values())) == ([], 6, 6)
    assert len(plan.left_out) == 6


def test_products_are_keyed_by_code_and_price() -> None:
    plan = YearPlan([order(("A b", 1, "2.55"), ("A b", 2, "2.55"), ("A b", 1, "3.0"))])
    (purchase,) = plan.steps
    assert isinstance(purchase, Purchase)
    assert purchase.pieces == {"A_b@2.55": 3, "A_b@3.0": 1}
    assert plan.spent == {"ann": Decimal("10.65")}
    many = YearPlan([order(*((f"p{number}", 1, "1.0") for number in range(PRODUCTS_MAX + 1)))])
    assert len(many.steps) == 2


def test_returns_refund_the_newest_purchases() -> None:
    bought = [order(("A", 3, "2.0"), invoice=invoice) for invoice in ("1", "2")]
    plan = YearPlan([*bought, order(("A", -4, "2.0"), invoice="C3")])
    backs = [step for step in plan.steps if isinstance(step, Return)]
    assert [(back.purchase[0], back.pieces["A@2.0"]) for back in backs] == [("2", 3), ("1", 1)]
    assert (plan.spent["ann"], plan.sold["A@2.0"]) == (Decimal(4), 2)


def test_cancelled_invoice_is_one_refund() -> None:
    """The data set has a cancellation of 101 lines, more refunds than a payment allows."""
    codes = [f"p{number}" for number in range(101)]
    cancelled = order(*((code, -1, "1.0") for code in codes), invoice="C2")
    purchase, back = YearPlan([order(*((code, 1, "1.0") for code in codes)), cancelled]).steps
    assert back.pieces == purchase.pieces


def test_the_replay_knows_the_sample_products() -> None:
    assert {product["id"] for product in read_sample_products()} == SAMPLE_PRODUCTS


@pytest.mark.slow
async def test_the_shop_agrees_with_the_file(tmp_path: Path) -> None:
    with as_file(files("dynamo_bench").joinpath("data/online_retail_20000.csv.gz")) as path:
        year = [each for each in parse_orders(read_rows(path)) if len(each.lines) < 20]
    returning = {step.customer for step in YearPlan(year).steps if isinstance(step, Return)}
    plan = YearPlan(each for each in year if each.customer in sorted(returning)[:8])
    assert {type(step) for step in plan.steps} == {Purchase, Return}
    async with whole_shop(tmp_path / "ledger") as shop:
        vault: Any = vault_pb2_grpc.VaultServiceStub(shop.channel)  # type: ignore[no-untyped-call]
        card = vault_pb2.TokenizeRequest(
            number="4242424242424242",
            security_code="123",
            expiration_year=2099,
            expiration_month=1,
        )
        token = (await vault.Tokenize(card)).card_token
        outcome = await YearReplayer(shop.channel, token).replay(plan, 4)
        assert await find_real_product(shop.channel) is None
        catalog: Any = catalog_pb2_grpc.CatalogServiceStub(shop.channel)  # type: ignore[no-untyped-call]
        price = common_pb2.Money(currency_code="GBP", units=1)
        tea = catalog_pb2.Product(product_id="zz-tea", name="Tea", price=price)
        await catalog.PutProduct(catalog_pb2.PutProductRequest(product=tea))
        assert await find_real_product(shop.channel) == "zz-tea"
    assert outcome.differences == []
    assert (outcome.purchases, outcome.returns) == (len(outcome.checkout_ms), outcome.returns)
