"""Orders of a year, and the books on them: equal orders make equal books, wherever they are read.

    file  ─▶ orders ─▶ books ─┐
                              ├─ every difference has a name
    store ─▶ orders ─▶ books ─┘

No line is left out. Those that a reader may stumble over stay as they are and are counted by what
is odd about them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from decimal import Decimal, InvalidOperation
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from dynamo_bench.retail.dataset import BadRetailFile, Row

NOBODY = "nobody"
"""Who has the orders without a customer."""


class Line(NamedTuple):
    """So many pieces of one article at a price each, which is text: no cent is rounded away."""

    code: str
    description: str
    pieces: int
    price: str


class Order(NamedTuple):
    """What a customer ordered at one time. An invoice written over two minutes is two of them."""

    customer: str
    time: str
    """YYYY-MM-DD HH:MM:SS"""
    invoice: str
    country: str
    lines: list[Line]

    @property
    def is_cancelled(self) -> bool:
        """Whether goods came back: such an invoice has a number of its own."""
        return self.invoice.startswith("C")

    @property
    def total(self) -> Decimal:
        """Its value, to the last digit."""
        return sum((line.pieces * Decimal(line.price) for line in self.lines), Decimal())

    def basket(self) -> dict[str, int]:
        """Pieces by stock code."""
        basket: Counter[str] = Counter()
        for line in self.lines:
            basket[line.code] += line.pieces
        return dict(basket)


class Books:
    """What some orders come to. Memory grows with invoices and customers, not with lines."""

    def __init__(self, orders: Iterable[Order] = ()) -> None:
        self.invoices: dict[str, int] = {}
        """Lines by invoice."""
        self.totals: dict[str, Decimal] = {}
        """Money by customer."""
        self.sold: dict[str, int] = {}
        """Pieces that left, less those that came back, by stock code."""
        self.carts: dict[str, dict[str, int]] = {}
        """What each customer ordered last: pieces by stock code."""
        self.odd: Counter[str] = Counter()
        """Lines by what is odd about them; one line may be odd in several ways."""
        for order in orders:
            self.add(order)

    @property
    def lines(self) -> int:
        """All of them."""
        return sum(self.invoices.values())

    def add(self, order: Order) -> None:
        """Enter an order; those of one customer in the order of their time."""
        customer, basket = order.customer, order.basket()
        self.invoices[order.invoice] = self.invoices.get(order.invoice, 0) + len(order.lines)
        self.totals[customer] = self.totals.get(customer, Decimal()) + order.total
        for code, pieces in basket.items():
            self.sold[code] = self.sold.get(code, 0) + pieces
        if customer != NOBODY and not order.is_cancelled:
            self.carts[customer] = basket
        for line in order.lines:
            self.odd.update(oddities(order, line))

    def differences(self, stored: "Books") -> Iterator[str]:
        """From the file's books to the store's: a sentence for each figure that differs."""
        for name in ("invoices", "totals", "sold", "carts", "odd"):
            mine, its = getattr(self, name), getattr(stored, name)
            for key in sorted(mine.keys() | its.keys()):
                if mine.get(key) != its.get(key):
                    yield f"{name}, {key}: {mine.get(key)} in the file, {its.get(key)} in the store"


def oddities(order: Order, line: Line) -> Iterator[str]:
    """What is odd about a line of an order."""
    price = Decimal(line.price)
    if order.customer == NOBODY:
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


def orders(rows: Iterable[Row]) -> Iterator[Order]:
    """The orders of a file's rows, one at a time. Raises BadRetailFile."""
    for (invoice, time, customer, country), lines in groupby(rows, itemgetter(0, 4, 6, 7)):
        try:
            found = [_line(row) for row in lines]
        except (ValueError, InvalidOperation) as error:
            raise BadRetailFile(f"invoice {invoice} has a line without numbers: {error}") from error
        yield Order(customer.removesuffix(".0") or NOBODY, time, invoice, country, found)


def _line(row: Row) -> Line:
    _, code, description, pieces, _, price, *_ = row
    if not Decimal(price).is_finite():
        raise ValueError(f"a price of {price}")
    return Line(code, description, int(pieces), price)
