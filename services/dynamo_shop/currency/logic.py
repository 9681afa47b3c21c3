"""Exchange rates, and an amount in another currency.

amount / rate(from) x rate(to), in `Decimal`, rounded once at the end. A rate says how much of its
currency one euro is.
"""

import json
from collections.abc import Mapping
from decimal import Decimal, localcontext
from importlib.resources import files

from dynamo_shop.domain.errors import Refused
from dynamo_shop.domain.money import Money


def known_rates() -> dict[str, Decimal]:
    """Those that come with the package, by currency code, in order."""
    text = files("dynamo_shop").joinpath("data/rates.json").read_text(encoding="utf-8")
    return {code: Decimal(rate) for code, rate in sorted(json.loads(text).items())}


def converted(amount: Money, to_currency_code: str, rates: Mapping[str, Decimal]) -> Money:
    """The amount in another currency, with the decimals that this has. Raises Refused."""
    for field, code in (
        ("amount.currency_code", amount.currency_code),
        ("to_currency_code", to_currency_code),
    ):
        if code not in rates:
            raise Refused(field, f"there is no exchange rate for {code[:4]!r}")
    if amount.currency_code == to_currency_code:
        return amount.rounded()
    with localcontext(prec=60):
        euros = amount.amount / rates[amount.currency_code]
        return Money.of(to_currency_code, euros * rates[to_currency_code]).rounded()
