"""Tax by destination. It is rounded once per rate, then allocated to that rate's lines."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import NamedTuple, TypeAlias

from dynamo_protos.shop import common_pb2, pricing_pb2
from dynamo_shop.domain.countries import CountryRules, load_rules
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.money import Money, allocate, total
from dynamo_shop.domain.places import compact, find_country, parse_country
from dynamo_shop.domain.products.categories import fold_category, list_levels, meets_condition
from dynamo_shop.services.pricing.basket import BasketItem, TaxedPart, parse_decimal, scale


class Rate(NamedTuple):
    category: str
    postal_prefix: str
    state: str
    """A result of `_identify_state`."""
    percent: Decimal
    included: bool
    taxes_shipping: bool


TaxRates: TypeAlias = Mapping[str, Sequence[Rate]]
"""By country code, most specific first."""


def parse_tax_table(table: pricing_pb2.TaxTable) -> TaxRates:
    countries: defaultdict[str, dict[tuple[str, str, str], Rate]] = defaultdict(dict)
    for row in table.rates:
        if (country := find_country(row.country)) is None:
            continue
        rates = countries[country]
        scope = row.category.casefold(), compact(row.postal_prefix), compact(row.state)
        if scope in rates:
            raise InvalidArgument(
                "rates", f"two rates for {row.country!r} cover the same sales; remove one"
            )
        if rates and next(iter(rates.values())).included != row.included:
            raise InvalidArgument(
                "rates.included", f"included must be the same for all rates of {row.country!r}"
            )
        percent = parse_decimal("rates.percent", row.percent, "0", "100")
        state = _identify_state(load_rules(country), row.state)
        rates[scope] = Rate(*scope[:2], state, percent, row.included, row.taxes_shipping)
    return {
        country: sorted(rates.values(), key=_specificity, reverse=True)
        for country, rates in countries.items()
    }


def check_rates(table: pricing_pb2.TaxTable, stored: Sequence[pricing_pb2.TaxRate] = ()) -> None:
    """Refuse a new rate that would never apply. Raises InvalidArgument."""
    known = {row.SerializeToString() for row in stored}
    for row in table.rates:
        if row.SerializeToString() in known:
            continue
        rules = load_rules(parse_country("rates.country", row.country))
        if row.state and rules.states and rules.find_state(row.state) is None:
            raise InvalidArgument("rates.state", rules.describe_unknown_state(row.state))
    for country, rates in parse_tax_table(table).items():
        if len({(r.category, r.postal_prefix, r.state) for r in rates}) < len(set(rates)):
            message = f"two rates for {country!r} spell one state differently; remove one"
            raise InvalidArgument("rates.state", message)


def compute_tax(
    table: TaxRates, address: common_pb2.Address, items: Sequence[BasketItem], net: Sequence[Money]
) -> tuple[list[Money], bool, list[list[TaxedPart]]]:
    """Return each item's tax on its `net` amount, whether that contains it, and its taxed parts.

    A misspelling or an omission must not avoid tax, so an address that lacks a part on which its
    rate depends is InvalidArgument.
    """
    currency = net[0].currency_code
    parts: list[list[TaxedPart]] = [[] for _ in items]
    if not table or not address.country:
        return [Money(currency, 0)] * len(items), False, parts
    country = parse_country("address.country", address.country)
    rates = _select_rates(table.get(country, ()), load_rules(country), address)
    included = any(rate.included for rate in rates)
    groups: defaultdict[Decimal, list[tuple[int, Money]]] = defaultdict(list)
    for at, item in enumerate(items):
        if not item.product_id:
            for percent, amount in _divide_shipping(rates, items, net, net[at]).items():
                groups[percent].append((at, amount))
        elif rate := _find_rate(rates, item.categories):
            groups[rate.percent].append((at, net[at]))
    for percent, members in groups.items():
        base = total(currency, (amount for _, amount in members))
        tax = scale(base, percent, 100 + percent if included else 100)
        shares = allocate(tax, [amount.nanos for _, amount in members])
        for (at, amount), share in zip(members, shares, strict=True):
            paid = amount if included else amount + share
            parts[at].append(TaxedPart(f"{percent.normalize():f}", paid, share))
    return [total(currency, (part.tax for part in each)) for each in parts], included, parts


def _find_rate(rates: Sequence[Rate], categories: frozenset[str]) -> Rate | None:
    return next(
        (
            each
            for each in rates
            if not each.category or meets_condition(categories, fold_category(each.category))
        ),
        None,
    )


def _divide_shipping(
    rates: Sequence[Rate], items: Sequence[BasketItem], net: Sequence[Money], cost: Money
) -> dict[Decimal, Money]:
    """Return the taxed parts by percentage. Goods count by value, or if all are free by units."""
    goods = [(item, amount) for item, amount in zip(items, net, strict=True) if item.product_id]
    are_free = not any(amount.nanos for _, amount in goods)
    general, weights = _find_rate(rates, frozenset()), Counter[Decimal | None]()
    for item, amount in goods:
        candidates = _find_rate(rates, item.categories), general
        percent = next((each.percent for each in candidates if each and each.taxes_shipping), None)
        weights[percent] += item.quantity if are_free else amount.nanos
    weights = +weights
    shares = zip(weights, allocate(cost, list(weights.values())), strict=True)
    return {percent: share for percent, share in shares if percent is not None}


def _select_rates(
    rates: Sequence[Rate], rules: CountryRules, address: common_pb2.Address
) -> list[Rate]:
    state = _identify_state(rules, address.state)
    is_known = rules.find_state(address.state) if rules.states else state
    if (taxed := {rate.state for rate in rates} - {""}) and not is_known and state not in taxed:
        derived = rules.derive_state(address.postal_code)
        if derived is None:
            message = "the tax depends on the state; enter its name or abbreviation"
            raise InvalidArgument("address.state", message)
        state = compact(derived.key)
    rates = [rate for rate in rates if rate.state in ("", state)]
    postal_code = compact(address.postal_code)
    if any(rate.postal_prefix for rate in rates) and not rules.parse_postal_code(postal_code):
        message = "the tax depends on the postal_code; enter a valid one"
        raise InvalidArgument("address.postal_code", message)
    return [rate for rate in rates if postal_code.startswith(rate.postal_prefix)]


def _identify_state(rules: CountryRules, text: str) -> str:
    """Return the same text for every spelling of a state."""
    state = rules.find_state(text)
    return compact(state.key if state else text)


def _specificity(rate: Rate) -> tuple[int, int, bool]:
    levels = len(list_levels(rate.category)) if rate.category else 0
    return levels, len(rate.postal_prefix), bool(rate.state)
