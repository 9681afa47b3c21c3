"""Converts invoices into purchases and returns, and computes the expected totals.

Lines that cannot be replayed are counted by reason (design/shop.md#replaying-invoices).

Lines are skipped if they have no customer, a price or quantity of zero or less, fractional pennies
or over 10,000 units. So are cancellations without a purchase.

Each price of an article is its own product, because concurrent invoices may need different prices.
An invoice with over 500 products or two timestamps becomes several purchases. A cancellation
refunds the customer's newest purchases, with one refund for each, because a payment allows only
about 50. The busiest customers start first, so that all finish together.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import NamedTuple

from dynamo_bench.harness.retail.accounts import ANONYMOUS, Line, Order

PIECES_MAX = 10_000
"""Maximum quantity of a product in a cart."""
PRODUCTS_MAX = 500
"""Per cart; a longer invoice is split into several purchases."""
PENNY = Decimal("0.01")


class Purchase(NamedTuple):
    customer: str
    name: str
    """Derived from the invoice, so it can serve as an idempotency key."""
    pieces: dict[str, int]
    """Quantity by product."""


class Return(NamedTuple):
    """One refund against one earlier purchase."""

    customer: str
    name: str
    purchase: str
    pieces: dict[str, int]


class YearPlan:
    def __init__(self, orders: Iterable[Order]) -> None:
        self.left_out: Counter[str] = Counter()
        """Skipped lines by reason. The reasons are keys in JSON output."""
        self.spent: dict[str, Decimal] = {}
        """Amount by customer, net of returns and excluding shipping."""
        self.sold: Counter[str] = Counter()
        """Quantity by product, net of returns."""
        self.lines = 0
        self._bought: dict[tuple[str, str], list[tuple[str, int]]] = {}
        """(customer, product) -> (purchase, quantity not yet returned)"""
        self.steps: list[Purchase | Return] = []
        for order in orders:
            self.lines += len(order.lines)
            self.steps += (
                self._plan_returns(order) if order.is_cancelled else self._plan_purchases(order)
            )

    def _plan_purchases(self, order: Order) -> Iterator[Purchase]:
        pieces: Counter[str] = Counter()
        for line in order.lines:
            reason = _skip_reason(order, line)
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

    def _plan_returns(self, order: Order) -> Iterator[Return]:
        returns: dict[str, Counter[str]] = {}
        for line in order.lines:
            returned, product = line._replace(pieces=-line.pieces), product_of(line)
            reason = _skip_reason(order, returned)
            returnable = self._bought.get((order.customer, product), [])
            if not reason and sum(count for _, count in returnable) < returned.pieces:
                reason = "cancelled without a purchase"
            if reason:
                self.left_out[reason] += 1
                continue
            left = returned.pieces
            while left:
                purchase, count = returnable.pop()
                taken = min(left, count)
                if taken < count:
                    returnable.append((purchase, count - taken))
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
    return f"{re.sub(r'[^A-Za-z0-9._-]', '_', line.code)}@{line.price}"


def price_of(product: str) -> Decimal:
    return Decimal(product.rpartition("@")[2])


def _skip_reason(order: Order, line: Line) -> str:
    """Return why the line cannot be replayed, or an empty string."""
    price = Decimal(line.price)
    if order.customer == ANONYMOUS:
        return "without a customer"
    if price <= 0:
        return "without a price"
    if price % PENNY:
        return "a price with a fraction of a penny"
    if line.pieces <= 0:
        return "without pieces"
    return ""
