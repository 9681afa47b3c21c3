"""Tax by destination. It is rounded once per rate, then allocated to that rate's lines."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import NamedTuple, TypeAlias

from dynamo_protos.shop import common_pb2, pricing_pb2
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.money import Money, allocate, total
from dynamo_shop.domain.places import compact, parse_country
from dynamo_shop.pricing.basket import BasketItem, parse_decimal, scale


class Rate(NamedTuple):
    category: str
    postal_prefix: str
    state: str
    percent: Decimal
    included: bool
    taxes_shipping: bool


TaxRates: TypeAlias = Mapping[str, Sequence[Rate]]
"""By country code, most specific first."""


def parse_tax_table(table: pricing_pb2.TaxTable) -> TaxRates:
    countries: defaultdict[str, dict[tuple[str, str, str], Rate]] = defaultdict(dict)
    for row in table.rates:
        rates = countries[parse_country("rates.country", row.country)]
        scope = row.category.casefold(), compact(row.postal_prefix), compact(row.state)
        if scope in rates:
            raise InvalidArgument(
                "rates", f"two rates for {row.country!r} cover the same sales; remove one"
            )
        if rates and next(iter(rates.values())).included != row.included:
            raise InvalidArgument(
                "rates.included", f"included must be the same for all rates of {row.country!r}"
            )
        if row.category and row.taxes_shipping:
            raise InvalidArgument(
                "rates.taxes_shipping", "set taxes_shipping on a rate without a category"
            )
        percent = parse_decimal("rates.percent", row.percent, "0", "100")
        rates[scope] = Rate(*scope, percent, row.included, row.taxes_shipping)
    return {
        country: sorted(rates.values(), key=_specificity, reverse=True)
        for country, rates in countries.items()
    }


def compute_tax(
    table: TaxRates, address: common_pb2.Address, items: Sequence[BasketItem], net: Sequence[Money]
) -> tuple[list[Money], bool]:
    """Return each item's tax on its `net` amount, and whether those amounts contain it.

    Once there are rates, an unrecognized country is InvalidArgument: a misspelling must not avoid
    tax.
    """
    currency = net[0].currency_code
    taxes = [Money(currency, 0)] * len(items)
    if not table or not address.country:
        return taxes, False
    country = parse_country("address.country", address.country)
    state, postal_code = compact(address.state), compact(address.postal_code)
    rates = [
        rate
        for rate in table.get(country, ())
        if rate.state in ("", state) and postal_code.startswith(rate.postal_prefix)
    ]
    included = any(rate.included for rate in rates)
    groups: defaultdict[Decimal, list[int]] = defaultdict(list)
    for at, item in enumerate(items):
        rate = next((r for r in rates if not r.category or r.category in item.categories), None)
        if rate is not None and (item.product_id or rate.taxes_shipping):
            groups[rate.percent].append(at)
    for percent, members in groups.items():
        base = total(currency, (net[at] for at in members))
        tax = scale(base, percent, 100 + percent if included else 100)
        shares = allocate(tax, [net[at].nanos for at in members])
        for at, share in zip(members, shares, strict=True):
            taxes[at] = share
    return taxes, included


def _specificity(rate: Rate) -> tuple[bool, int, bool]:
    return bool(rate.category), len(rate.postal_prefix), bool(rate.state)
