"""Orders and their totals, computed alike from the file and from the store for comparison.

No line is dropped. Anomalous lines are kept and counted by kind.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from decimal import Decimal, InvalidOperation
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from dynamo_bench.harness.retail.dataset import BadRetailFile, Row

ANONYMOUS = "nobody"
"""The customer id of anonymous orders."""


class Line(NamedTuple):
    """An invoice line. The unit price is a string, to avoid rounding."""

    code: str
    description: str
    pieces: int
    price: str


class Order(NamedTuple):
    """The lines of an invoice with one timestamp; an invoice may span several orders."""

    customer: str
    time: str
    """YYYY-MM-DD HH:MM:SS"""
    invoice: str
    country: str
    lines: list[Line]

    @property
    def is_cancelled(self) -> bool:
        """Whether this is a return, which has its own invoice number."""
        return self.invoice.startswith("C")

    @property
    def total(self) -> Decimal:
        return sum((line.pieces * Decimal(line.price) for line in self.lines), Decimal())

    def basket(self) -> dict[str, int]:
        """Return quantities by stock code."""
        basket: Counter[str] = Counter()
        for line in self.lines:
            basket[line.code] += line.pieces
        return dict(basket)


class OrderTotals:
    """Aggregates orders. Memory grows with invoices and customers, not with lines."""

    def __init__(self, initial: Iterable[Order] = ()) -> None:
        self.invoices: dict[str, int] = {}
        """Lines by invoice."""
        self.totals: dict[str, Decimal] = {}
        """Amount by customer."""
        self.sold: dict[str, int] = {}
        """Quantity sold net of returns, by stock code."""
        self.carts: dict[str, dict[str, int]] = {}
        """Each customer's latest order, as quantities by stock code."""
        self.odd: Counter[str] = Counter()
        """Lines by anomaly; a line may have several."""
        for order in initial:
            self.add(order)

    @property
    def lines(self) -> int:
        return sum(self.invoices.values())

    def add(self, order: Order) -> None:
        """Add an order. Each customer's orders must arrive chronologically."""
        customer, basket = order.customer, order.basket()
        self.invoices[order.invoice] = self.invoices.get(order.invoice, 0) + len(order.lines)
        self.totals[customer] = self.totals.get(customer, Decimal()) + order.total
        for code, pieces in basket.items():
            self.sold[code] = self.sold.get(code, 0) + pieces
        if customer != ANONYMOUS and not order.is_cancelled:
            self.carts[customer] = basket
        for line in order.lines:
            self.odd.update(find_anomalies(order, line))

    def differences(self, stored: OrderTotals) -> Iterator[str]:
        """Describe each total that differs between the file (self) and the store."""
        for name in ("invoices", "totals", "sold", "carts", "odd"):
            expected, actual = getattr(self, name), getattr(stored, name)
            for key in sorted(expected.keys() | actual.keys()):
                in_file, in_store = expected.get(key), actual.get(key)
                if in_file != in_store:
                    yield f"{name}, {key}: {in_file} in the file, {in_store} in the store"


def find_anomalies(order: Order, line: Line) -> Iterator[str]:
    """Yield the line's anomalies. The strings are keys in JSON output."""
    price = Decimal(line.price)
    if order.customer == ANONYMOUS:
        yield "without a customer"
    if order.is_cancelled:
        yield "cancelled"
    elif line.pieces < 0:
        yield "pieces below zero, not cancelled"
    if line.pieces == 0:
        yield "no pieces"
    if price == 0:
        yield "price of zero"
    if price < 0:
        yield "price below zero"
    if not line.description:
        yield "without a description"


def parse_orders(rows: Iterable[Row]) -> Iterator[Order]:
    """Group consecutive rows into orders. Raises BadRetailFile."""
    for (invoice, time, customer, country), lines in groupby(rows, itemgetter(0, 4, 6, 7)):
        try:
            parsed = [_parse_line(row) for row in lines]
        except (ValueError, InvalidOperation) as error:
            raise BadRetailFile(
                f"invoice {invoice} has a bad quantity or price: {error}"
            ) from error
        yield Order(customer.removesuffix(".0") or ANONYMOUS, time, invoice, country, parsed)


def _parse_line(row: Row) -> Line:
    _, code, description, pieces, _, price, *_ = row
    if not Decimal(price).is_finite():
        raise ValueError(f"the price {price} is not a finite number")
    return Line(code, description, int(pieces), price)
