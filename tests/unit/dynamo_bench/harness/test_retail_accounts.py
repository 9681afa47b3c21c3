"""Order totals and their comparison."""

from decimal import Decimal

import pytest

from dynamo_bench.harness.retail.accounts import ANONYMOUS, OrderTotals, parse_orders
from dynamo_bench.harness.retail.dataset import SAMPLE, BadRetailFile, Row, read_rows


def row(
    invoice: str = "1",
    code: str = "mug",
    pieces: str = "2",
    price: str = "0.1",
    *,
    description: str = "A MUG",
    time: str = "2011-01-01 10:00:00",
    customer: str = "7.0",
) -> Row:
    return (invoice, code, description, pieces, time, price, customer, "France")


def test_totals_are_exact() -> None:
    totals = OrderTotals(parse_orders([row(), row(code="cup", pieces="1"), row("C2", pieces="-1")]))
    assert totals.totals == {"7": Decimal("0.2")}
    assert totals.sold == {"mug": 1, "cup": 1}
    assert totals.carts == {"7": {"mug": 2, "cup": 1}}
    assert totals.invoices == {"1": 2, "C2": 1}


@pytest.mark.parametrize(
    ("line", "odd"),
    [
        (row(), []),
        (row(customer=""), ["without a customer"]),
        (row("C1", pieces="-2"), ["cancelled"]),
        (row(pieces="-2"), ["pieces below zero, not cancelled"]),
        (row(pieces="0"), ["no pieces"]),
        (row(price="0.0"), ["price of zero"]),
        (row(price="-11062.06"), ["price below zero"]),
        (row(description="", customer=""), ["without a customer", "without a description"]),
    ],
)
def test_anomalous_lines_are_kept_and_counted(line: Row, odd: list[str]) -> None:
    totals = OrderTotals(parse_orders([line]))
    assert totals.lines == 1
    assert list(totals.odd) == odd


def test_an_invoice_that_is_interrupted_keeps_all_its_lines() -> None:
    later = "2011-01-01 10:01:00"
    rows = [row(), row("2", time=later), row(time=later)]
    assert [(order.invoice, order.time[-5:]) for order in parse_orders(rows)] == [
        ("1", "00:00"),
        ("2", "01:00"),
        ("1", "01:00"),
    ]
    assert OrderTotals(parse_orders(rows)).invoices == {"1": 2, "2": 1}


def test_differences_name_the_key() -> None:
    rows = list(read_rows(SAMPLE, 500))
    totals = OrderTotals(parse_orders(rows))
    assert not list(totals.differences(OrderTotals(parse_orders(rows))))
    lost = list(totals.differences(OrderTotals(parse_orders(rows[:-1]))))
    assert any(each.startswith(f"invoices, {rows[-1][0]}: ") for each in lost)
    assert any(each.startswith(f"sold, {rows[-1][1]}: ") for each in lost)


@pytest.mark.parametrize("line", [row(pieces="two"), row(price=""), row(price="NaN")])
def test_invalid_quantity_or_price_is_rejected(line: Row) -> None:
    with pytest.raises(BadRetailFile, match="invoice 1 "):
        list(parse_orders([line]))


def test_lines_without_a_customer_have_a_key() -> None:
    assert [order.customer for order in parse_orders([row(customer="")])] == [ANONYMOUS]
