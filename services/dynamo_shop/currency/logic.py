"""Currency conversion in `Decimal`, rounded once at the end. Rates are units per euro."""

import json
from collections.abc import Mapping
from decimal import Decimal, localcontext
from importlib.resources import files

from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.money import Money


def load_rates() -> dict[str, Decimal]:
    """Load the bundled rates, sorted by currency code."""
    text = files("dynamo_shop").joinpath("data/rates.json").read_text(encoding="utf-8")
    return {code: Decimal(rate) for code, rate in sorted(json.loads(text).items())}


def convert(amount: Money, to_currency_code: str, rates: Mapping[str, Decimal]) -> Money:
    """Convert and round to the target currency's minor unit. Raises InvalidArgument."""
    for field, code in (
        ("amount.currency_code", amount.currency_code),
        ("to_currency_code", to_currency_code),
    ):
        if code not in rates:
            raise InvalidArgument(field, f"no exchange rate for {code[:4]!r}; see ListCurrencies")
    if amount.currency_code == to_currency_code:
        return amount.rounded()
    with localcontext(prec=60):
        euros = amount.amount / rates[amount.currency_code]
        return Money.of(to_currency_code, euros * rates[to_currency_code]).rounded()
