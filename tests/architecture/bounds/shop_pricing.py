"""The limits of the pricing, fraud and shipping services."""

from bounds.bound import Bound

_PRICING, _FRAUD = "dynamo_shop.services.pricing", "dynamo_shop.services.fraud"
_PRICING_TEST = "unit/dynamo_shop/services/test_shop_pricing.py"
_FRAUD_TEST = "unit/dynamo_shop/services/test_shop_fraud.py"

SHOP_PRICING: tuple[Bound, ...] = (
    Bound(
        "promotions, demand policies, priced lines, and the size of a staff-edited table",
        (
            f"{_PRICING}.promotions:PROMOTIONS_MAX",
            f"{_PRICING}.demand:POLICIES_MAX",
            f"{_PRICING}.basket:LINES_MAX",
            "dynamo_shop.store.policies:POLICY_BYTES_MAX",
        ),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_PRICING_TEST}::test_pricing_size_limits",
    ),
    Bound(
        "a promotion's cap and name, and codes per order",
        (
            "dynamo_shop.domain.orders:REDEMPTIONS_MAX",
            f"{_PRICING}.promotions:NAME_CHARS_MAX",
            f"{_PRICING}.promotions:CODES_MAX",
        ),
        "INVALID_ARGUMENT",
        "",
        f"{_PRICING_TEST}::test_invalid_promotions_change_nothing",
    ),
    Bound(
        "an uploaded file of exchange rates, also unpacked, and how long a rate stays valid",
        (
            "dynamo_shop.services.currency.ecb:FILE_BYTES_MAX",
            "dynamo_shop.services.currency.logic:RATE_AGE_DAYS_MAX",
        ),
        "INVALID_ARGUMENT",
        "",
        "unit/dynamo_shop/services/test_shop_currencies.py::test_other_files_are_refused",
    ),
    Bound(
        "released redemptions remembered per promotion",
        (f"{_PRICING}.redemptions:TOMBSTONES_MAX",),
        "the oldest is dropped",
        "",
        f"{_PRICING_TEST}::test_pricing_size_limits",
    ),
    Bound(
        "price changes kept, and orders counted as demand, per product",
        (f"{_PRICING}.history:CHANGES_MAX", f"{_PRICING}.demand:SALES_MAX"),
        "older changes and further orders are ignored",
        "",
        f"{_PRICING_TEST}::test_history_and_sales_limits",
    ),
    Bound(
        "orders, and declines, in a velocity window",
        (f"{_FRAUD}.velocity:SIGHTINGS_MAX",),
        "counts stop at the limit",
        "",
        f"{_FRAUD_TEST}::test_volume_alone_is_approved",
    ),
    Bound(
        "fraud rules, a rule's description and a reviewer's note",
        (
            f"{_FRAUD}.rules:RULES_MAX",
            f"{_FRAUD}.rules:DESCRIPTION_CHARS_MAX",
            f"{_FRAUD}.servicer:NOTE_CHARS_MAX",
        ),
        "RESOURCE_EXHAUSTED or INVALID_ARGUMENT",
        "",
        f"{_FRAUD_TEST}::test_invalid_fraud_input_changes_nothing",
    ),
    Bound(
        "fraud reviews listed",
        (f"{_FRAUD}.reviews:PAGE_MAX",),
        "newer ones are on the next page",
        "",
        f"{_FRAUD_TEST}::test_review_page_limit",
    ),
)
