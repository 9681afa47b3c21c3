"""Promotion rules: validation, conditions, stacking and each line's share of a discount.

Each promotion works on what the earlier ones left, so no amount falls below zero.
"""

import re
from collections.abc import Sequence
from decimal import Decimal
from typing import NamedTuple

from dynamo_protos.shop import pricing_pb2
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.ids import check_id, is_guest
from dynamo_shop.domain.money import Money, allocate, share_of_units, total
from dynamo_shop.domain.orders import REDEMPTIONS_MAX
from dynamo_shop.domain.places import expand_places, find_country
from dynamo_shop.domain.products.categories import fold_category, meets_condition
from dynamo_shop.services.pricing.basket import (
    BasketItem,
    Delivery,
    parse_decimal,
    parse_price,
    scale,
)

PROMOTIONS_MAX = 500
"""Every quote checks the automatic ones, so raising it slows checkout."""
CODES_MAX = 5
NAME_CHARS_MAX = 200

_CODE = re.compile(r"[A-Z0-9_-]{0,32}")
_KIND_FIELDS = {
    pricing_pb2.PROMOTION_KIND_BUY_X_GET_Y: {"buy_quantity", "free_quantity"},
    pricing_pb2.PROMOTION_KIND_PERCENTAGE: {"percent"},
    pricing_pb2.PROMOTION_KIND_AMOUNT: {"amount"},
    pricing_pb2.PROMOTION_KIND_FREE_SHIPPING: set(),
}
"""In the order of `ordered_by_benefit`."""


class Promotion(NamedTuple):
    """A validated promotion, with the normalized forms of its definition's fields."""

    definition: pricing_pb2.Promotion
    code: str
    percent: Decimal
    amount: Money | None
    min_subtotal: Money | None
    product_ids: frozenset[str]
    categories: frozenset[str]
    countries: frozenset[str]

    @property
    def is_capped(self) -> bool:
        return bool(self.definition.max_redemptions or self.definition.max_per_user)

    def covers(self, item: BasketItem) -> bool:
        if not self.product_ids and not self.categories:
            return bool(item.product_id)
        return item.product_id in self.product_ids or any(
            meets_condition(item.categories, each) for each in self.categories
        )


def parse_codes(codes: Sequence[str]) -> list[str]:
    """Normalize the codes that a customer typed, dropping blanks and repeats."""
    if len(codes) > CODES_MAX or any(len(code) > NAME_CHARS_MAX for code in codes):
        raise InvalidArgument(
            "promotion_codes", f"give at most {CODES_MAX} codes of up to 32 characters"
        )
    return list(dict.fromkeys(code.strip().upper() for code in codes if code.strip()))


def parse_promotions(stored: pricing_pb2.PromotionList) -> list[Promotion]:
    """Validate the promotions and return them in stacking order."""
    if len(stored.promotions) > PROMOTIONS_MAX:
        raise LimitExceeded(f"a shop may have {PROMOTIONS_MAX} promotions; delete one first")
    promotions, codes = [parse_promotion(each) for each in stored.promotions], set()
    for promotion in promotions:
        if promotion.code and promotion.code in codes:
            raise InvalidArgument(
                "code", f"another promotion has the code {promotion.code!r}; choose another"
            )
        codes.add(promotion.code)
    return sorted(promotions, key=_rank)


def _rank(promotion: Promotion) -> tuple[int, tuple[object, ...], str]:
    """`benefit` has every term that a discount depends on, so equal ones are interchangeable."""
    given = promotion.definition
    benefit = (
        list(_KIND_FIELDS).index(given.kind),
        promotion.percent,
        tuple(promotion.amount or ()),
        (given.buy_quantity, given.free_quantity, given.up_to_standard_rate, given.exclusive),
        sorted(promotion.product_ids),
        sorted(promotion.categories),
    )
    return given.priority, benefit if given.ordered_by_benefit else (), given.promotion_id


def parse_promotion(given: pricing_pb2.Promotion) -> Promotion:
    check_id("promotion_id", given.promotion_id)
    _check_kind(given)
    if len(given.name) > NAME_CHARS_MAX:
        raise InvalidArgument("name", f"name must have at most {NAME_CHARS_MAX} characters")
    if not _CODE.fullmatch(code := given.code.upper()):
        raise InvalidArgument(
            "code", f"code {given.code[:40]!r} must be up to 32 letters, digits, - and _"
        )
    for field in ("buy_quantity", "free_quantity", "max_redemptions", "max_per_user"):
        if not 0 <= (value := getattr(given, field)) <= REDEMPTIONS_MAX:
            raise InvalidArgument(field, f"{field} must be 0 to {REDEMPTIONS_MAX:,}, got {value}")
    if given.ends_ms and given.ends_ms <= given.starts_ms:
        raise InvalidArgument("ends_ms", f"ends_ms {given.ends_ms} must be after starts_ms")
    for product_id in given.product_ids:
        check_id("product_ids", product_id)
    for option in given.shipping_options:
        check_id("shipping_options", option)
    amount, min_subtotal = (
        parse_price(field, getattr(given, field)) if given.HasField(field) else None
        for field in ("amount", "min_subtotal")
    )
    return Promotion(
        given,
        code,
        parse_decimal("percent", given.percent or "0", "0", "100"),
        amount,
        min_subtotal,
        frozenset(given.product_ids),
        frozenset(fold_category(each.casefold()) for each in given.categories),
        expand_places(given.countries),
    )


def _check_kind(given: pricing_pb2.Promotion) -> None:
    if given.kind not in _KIND_FIELDS:
        raise InvalidArgument(
            "kind", "kind must be PERCENTAGE, AMOUNT, FREE_SHIPPING or BUY_X_GET_Y"
        )
    present = {field.name for field, _ in given.ListFields()}
    for field in ("percent", "amount", "buy_quantity", "free_quantity"):
        if (field in present) != (field in _KIND_FIELDS[given.kind]):
            problem = "does not take" if field in present else "needs"
            kind = pricing_pb2.PromotionKind.Name(given.kind)
            raise InvalidArgument(field, f"{kind} {problem} {field}")
    if given.up_to_standard_rate and given.kind != pricing_pb2.PROMOTION_KIND_FREE_SHIPPING:
        raise InvalidArgument("up_to_standard_rate", "only FREE_SHIPPING takes up_to_standard_rate")


def find_obstacle(
    promotion: Promotion, items: Sequence[BasketItem], delivery: Delivery, user_id: str, now_ms: int
) -> str | None:
    """Return why a promotion does not apply. Its amounts must be in the basket's currency."""
    definition = promotion.definition
    if now_ms < definition.starts_ms or (definition.ends_ms and definition.ends_ms <= now_ms):
        return "NOT_ACTIVE"
    eligible = [item.amount.nanos for item in items if promotion.covers(item)]
    if (
        not eligible
        or (promotion.min_subtotal and sum(eligible) < promotion.min_subtotal.nanos)
        or (definition.countries and find_country(delivery.country) not in promotion.countries)
        or (definition.shipping_options and delivery.option not in definition.shipping_options)
        or (definition.max_per_user and (not user_id or is_guest(user_id)))
    ):
        return "CONDITIONS_NOT_MET"
    return None


class StackedDiscounts(NamedTuple):
    net: list[Money]
    """Each item's amount after the discounts."""
    applied: list[tuple[Promotion, Money]]
    skipped: dict[str, str]
    """Reasons by code."""


def stack_promotions(
    promotions: Sequence[Promotion], items: Sequence[BasketItem], delivery: Delivery
) -> StackedDiscounts:
    """Apply promotions that have no obstacle, in the given order."""
    net, applied, skipped = stacked = StackedDiscounts([item.amount for item in items], [], {})
    for promotion in promotions:
        if applied and (promotion.definition.exclusive or applied[0][0].definition.exclusive):
            skipped[promotion.code] = "NOT_COMBINABLE"
            continue
        discounts = _compute_discounts(promotion, items, net, delivery)
        discount = total(net[0].currency_code, discounts)
        if not discount.nanos:
            skipped[promotion.code] = "CONDITIONS_NOT_MET"
            continue
        net[:] = [amount - share for amount, share in zip(net, discounts, strict=True)]
        applied.append((promotion, discount))
    return stacked


def _compute_discounts(
    promotion: Promotion, items: Sequence[BasketItem], net: Sequence[Money], delivery: Delivery
) -> list[Money]:
    currency, definition = net[0].currency_code, promotion.definition
    discount = Money(currency, 0)
    if definition.kind == pricing_pb2.PROMOTION_KIND_FREE_SHIPPING:
        waived = net[-1]
        if definition.up_to_standard_rate:  # the surcharge stays, however many promotions apply
            surcharge_nanos = max(0, items[-1].amount.nanos - delivery.standard_cost.nanos)
            waived = Money(currency, max(0, waived.nanos - surcharge_nanos))
        return [*[discount] * (len(items) - 1), waived]
    weights = [net[at].nanos if promotion.covers(item) else 0 for at, item in enumerate(items)]
    if definition.kind == pricing_pb2.PROMOTION_KIND_BUY_X_GET_Y:
        eligible = [at for at, item in enumerate(items) if promotion.covers(item)]
        group = definition.buy_quantity + definition.free_quantity
        free = sum(items[at].quantity for at in eligible) // group * definition.free_quantity
        for at in sorted(eligible, key=lambda at: items[at].unit_price):
            count = min(free, items[at].quantity)
            discount += share_of_units(net[at], items[at].quantity, 0, count)
            free -= count
        # All eligible lines share it, or returning the paid units would leave the others free.
        return allocate(discount, weights)
    base = Money(currency, sum(weights))
    if promotion.amount is not None:
        return allocate(min(base, promotion.amount), weights)
    return allocate(scale(base, promotion.percent, 100), weights)
