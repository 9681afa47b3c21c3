"""The bundled exchange rates. They are years old, and apply only to a demo; see demo.py."""

import json
from collections.abc import Mapping
from decimal import Decimal
from functools import cache
from importlib.resources import files

SAMPLE_CURRENCY = "USD"
"""The shop's currency until the merchant chooses one."""
RATE_AGE_DAYS_DEFAULT = 7
"""How long the merchant's rates apply. It outlasts the ECB's longest pause, five days at Easter."""


@cache
def load_sample_rates() -> Mapping[str, Decimal]:
    """Return units per euro, sorted by currency code."""
    text = files("dynamo_shop").joinpath("data/rates.json").read_text(encoding="utf-8")
    return {code: Decimal(rate) for code, rate in sorted(json.loads(text).items())}
