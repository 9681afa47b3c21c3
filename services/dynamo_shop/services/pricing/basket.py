"""A basket being priced, and the parsing of the numbers that price it."""

import re
from collections.abc import Sequence
from decimal import Decimal, localcontext
from typing import NamedTuple

from dynamo_protos.shop import common_pb2, pricing_pb2
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import Money, as_message, from_message, total
from dynamo_shop.domain.orders import STANDARD_SHIPPING
from dynamo_shop.domain.products.categories import fold_category

LINES_MAX = 500
"""Matches the cart limit."""

_DECIMAL = re.compile(r"[0-9]{1,6}(\.[0-9]{1,6})?")


class BasketItem(NamedTuple):
    """A line of the basket. Shipping is the last item, and has no product id."""

    product_id: str
    quantity: int
    unit_price: Money
    categories: frozenset[str] = frozenset()

    @property
    def amount(self) -> Money:
        return self.unit_price.times(self.quantity)


class TaxedPart(NamedTuple):
    """The part of an item that has one rate. `total` includes `tax`."""

    percent: str
    total: Money
    tax: Money


class Delivery(NamedTuple):
    """Where and how a basket is shipped."""

    country: str
    option: str
    standard_cost: Money
    """Zero if standard shipping is not offered."""


def parse_decimal(field: str, text: str, low: str, high: str) -> Decimal:
    if not _DECIMAL.fullmatch(text) or not Decimal(low) <= Decimal(text) <= Decimal(high):
        raise InvalidArgument(
            field, f"{field} must be a decimal number from {low} to {high}, got {text[:32]!r}"
        )
    return Decimal(text)


def parse_price(field: str, message: common_pb2.Money) -> Money:
    price = from_message(field, message)
    if price.nanos < 0:
        raise InvalidArgument(field, f"{field} must not be negative, got {price.amount}")
    return price.rounded()


def scale(money: Money, numerator: Decimal, denominator: Decimal | int = 1) -> Money:
    """Multiply by a fraction, rounding once to the currency's minor unit."""
    with localcontext(prec=60):
        return Money.of(money.currency_code, money.amount * numerator / denominator).rounded()


def check_line_count(lines: Sequence[object]) -> None:
    if len(lines) > LINES_MAX:
        raise LimitExceeded(f"a request may have {LINES_MAX} lines, got {len(lines):,}")


def parse_items(request: pricing_pb2.PriceBasketRequest) -> list[BasketItem]:
    """Return the lines at list prices, then shipping."""
    check_line_count(request.lines)
    if not request.lines:
        raise InvalidArgument("lines", "lines is empty; add a product")
    shipping, items = parse_price("shipping_cost", request.shipping_cost), []
    for line in request.lines:
        check_id("lines.product_id", line.product_id)
        price = parse_price("lines.list_price", line.list_price)
        if price.currency_code != shipping.currency_code:
            raise InvalidArgument(
                "lines.list_price",
                f"{line.product_id!r} is priced in {price.currency_code}; "
                f"convert it to {shipping.currency_code}",
            )
        if line.quantity < 1:
            raise InvalidArgument(
                "lines.quantity", f"quantity must be positive, got {line.quantity}"
            )
        categories = frozenset(fold_category(each.casefold()) for each in line.categories)
        items.append(BasketItem(line.product_id, line.quantity, price, categories))
    return [*items, BasketItem("", 1, shipping)]


def parse_delivery(request: pricing_pb2.PriceBasketRequest) -> Delivery:
    option, field = request.shipping_option or STANDARD_SHIPPING, "standard_shipping_cost"
    cost = parse_price("shipping_cost", request.shipping_cost)
    if option == STANDARD_SHIPPING:
        standard = cost
    elif request.HasField("standard_shipping_cost"):
        standard = parse_price(field, request.standard_shipping_cost)
    else:
        standard = cost.times(0)
    if standard.currency_code != cost.currency_code:
        problem = f"{field} is in {standard.currency_code}; convert it to {cost.currency_code}"
        raise InvalidArgument(field, problem)
    return Delivery(request.address.country, option, standard)


def build_breakdown(
    items: Sequence[BasketItem],
    net: Sequence[Money],
    taxes: Sequence[Money],
    tax_included: bool,
    taxed_parts: Sequence[Sequence[TaxedPart]],
) -> pricing_pb2.Breakdown:
    """`net` holds each item's amount after discounts."""
    currency = net[0].currency_code
    due = net if tax_included else [amount + tax for amount, tax in zip(net, taxes, strict=True)]
    charges = [
        pricing_pb2.Charge(
            product_id=item.product_id,
            quantity=item.quantity,
            unit_price=as_message(item.unit_price),
            discount=as_message(item.amount - amount),
            tax=as_message(tax),
            total=as_message(paid),
        )
        for item, amount, tax, paid in zip(items, net, taxes, due, strict=True)
    ]
    for charge, paid, parts in zip(charges, due, taxed_parts, strict=True):
        _record_rates(charge, paid, parts)
    subtotal = total(currency, (item.amount for item in items[:-1]))
    return pricing_pb2.Breakdown(
        lines=charges[:-1],
        shipping=charges[-1],
        subtotal=as_message(subtotal),
        discount=as_message(subtotal + items[-1].amount - total(currency, net)),
        tax=as_message(total(currency, taxes)),
        tax_included=tax_included,
        total=as_message(total(currency, due)),
    )


def _record_rates(charge: pricing_pb2.Charge, paid: Money, parts: Sequence[TaxedPart]) -> None:
    if (untaxed := paid - total(paid.currency_code, (each.total for each in parts))).nanos:
        parts = [*parts, TaxedPart("", untaxed, untaxed.times(0))]
    if len(parts) == 1:
        charge.tax_percent = parts[0].percent
        return
    for percent, amount, tax in parts:
        charge.tax_shares.add(tax_percent=percent, total=as_message(amount), tax=as_message(tax))
