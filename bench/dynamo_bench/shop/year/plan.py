"""Real invoices as purchases and returns: what each line becomes, or why it becomes nothing.

    invoice of a customer  ─▶ Purchase: pieces by product           an article at another price is
    cancelled invoice      ─▶ Return of what was bought before      another product
    anything odd           ─▶ counted by what is odd (docs/internals/decisions/045)

So what all purchases come to is known before one is made, by customer and by product.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import NamedTuple

from dynamo_bench.retail.accounts import NOBODY, Line, Order

PIECES_MAX = 10_000
"""Of a product in a cart."""
PRODUCTS_MAX = 500
"""In a cart; a longer invoice is several purchases."""
PENNY = Decimal("0.01")


class Purchase(NamedTuple):
    """What a customer buys at one time."""

    customer: str
    name: str
    """The same for the same invoice, in every run."""
    pieces: dict[str, int]
    """By product."""


class Return(NamedTuple):
    """What a customer brings back of one earlier purchase, at one time: one refund."""

    customer: str
    name: str
    purchase: str
    pieces: dict[str, int]
    """By product."""


class Plan:
    """Everything that happens, in order, and what it comes to."""

    def __init__(self, orders: Iterable[Order]) -> None:
        self.left_out: Counter[str] = Counter()
        """Lines that nobody can buy, by what is odd about them."""
        self.spent: dict[str, Decimal] = {}
        """Money by customer, less what came back; without deliveries."""
        self.sold: Counter[str] = Counter()
        """Pieces by product, less those that came back."""
        self.lines = 0
        self._bought: dict[tuple[str, str], list[tuple[str, int]]] = {}
        """(customer, product) -> its purchases, and what of each is not back yet."""
        self.steps: list[Purchase | Return] = []
        for order in orders:
            self.lines += len(order.lines)
            self.steps += self._returned(order) if order.is_cancelled else self._bought_in(order)

    def _bought_in(self, order: Order) -> Iterator[Purchase]:
        pieces: Counter[str] = Counter()
        for line in order.lines:
            reason = _oddity(order, line)
            if not reason and pieces[product_of(line)] + line.pieces > PIECES_MAX:
                reason = "more pieces than a cart takes"
            if reason:
                self.left_out[reason] += 1
            else:
                pieces[product_of(line)] += line.pieces
        products = sorted(+pieces)
        for part in range(0, len(products), PRODUCTS_MAX):
            name = f"{order.invoice}.{order.time[-8:]}.{part}"
            chosen = {product: pieces[product] for product in products[part : part + PRODUCTS_MAX]}
            for product, count in chosen.items():
                self._bought.setdefault((order.customer, product), []).append((name, count))
                self._count(order.customer, product, count)
            yield Purchase(order.customer, name, chosen)

    def _returned(self, order: Order) -> Iterator[Return]:
        returns: dict[str, Counter[str]] = {}
        for line in order.lines:
            back, product = line._replace(pieces=-line.pieces), product_of(line)
            reason = _oddity(order, back)
            held = self._bought.get((order.customer, product), [])
            if not reason and sum(count for _, count in held) < back.pieces:
                reason = "cancelled without a purchase"
            if reason:
                self.left_out[reason] += 1
                continue
            left = back.pieces
            while left:
                purchase, count = held.pop()
                taken = min(left, count)
                if taken < count:
                    held.append((purchase, count - taken))
                left -= taken
                self._count(order.customer, product, -taken)
                returns.setdefault(purchase, Counter())[product] += taken
        for number, (purchase, pieces) in enumerate(returns.items()):
            name = f"{order.invoice}.{order.time[-8:]}.{number}"
            yield Return(order.customer, name, purchase, dict(pieces))

    def _count(self, customer: str, product: str, pieces: int) -> None:
        self.sold[product] += pieces
        self.spent[customer] = self.spent.get(customer, Decimal()) + pieces * price_of(product)


def product_of(line: Line) -> str:
    """An article at its price, as a product's id."""
    return f"{re.sub(r'[^A-Za-z0-9._-]', '_', line.code)}@{line.price}"


def price_of(product: str) -> Decimal:
    """What one costs."""
    return Decimal(product.rpartition("@")[2])


def _oddity(order: Order, line: Line) -> str:
    """Why nobody can buy this; empty if somebody can."""
    price = Decimal(line.price)
    if order.customer == NOBODY:
        return "without a customer"
    if price <= 0:
        return "without a price"
    if price % PENNY:
        return "a price with a fraction of a penny"
    if line.pieces <= 0:
        return "without pieces"
    return ""
