"""The merchant's currencies and rates, and conversion in `Decimal`, rounded once at the end.

Invariant: nobody pays at a stale rate, or outside a demo at a sample rate (domain/demo.py).
"""

import re
from collections.abc import Mapping
from copy import copy
from datetime import date, timedelta
from decimal import Decimal, localcontext
from typing import NamedTuple

from dynamo_protos.shop.currency_pb2 import CurrencySettings, ExchangeRate, ListCurrenciesResponse
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument
from dynamo_shop.domain.money import DECIMALS, Money
from dynamo_shop.domain.sample_rates import (
    RATE_AGE_DAYS_DEFAULT,
    SAMPLE_CURRENCY,
    load_sample_rates,
)

RATE_AGE_DAYS_MAX = 366

_RATE = re.compile(r"[0-9]{1,9}(\.[0-9]{1,18})?")


class Exchange(NamedTuple):
    """Parsed settings."""

    shop_code: str
    offered: frozenset[str]
    """Includes the shop's currency."""
    rates: Mapping[str, Decimal]
    """Units per unit of one common currency."""
    last_days: Mapping[str, date]
    """Until when each rate applies. The shop's currency and sample rates have no entry."""
    version: int = 0
    is_sample: bool = False

    def describe(self, today: date) -> ListCurrenciesResponse:
        stale = {code for code, day in self.last_days.items() if day < today}
        return ListCurrenciesResponse(
            currency_codes=sorted(self.offered - stale),
            shop_currency_code=self.shop_code,
            paused_currency_codes=sorted(self.offered & stale),
            known_currency_codes=sorted(self.rates),
            stale_currency_codes=sorted(stale),
            uses_sample_rates=self.is_sample,
            version=self.version,
        )

    def convert(self, amount: Money, to_code: str, today: date) -> Money:
        """Raises InvalidArgument or FailedPrecondition."""
        codes = {amount.currency_code, to_code}
        for code in sorted(codes) if len(codes) > 1 else ():
            if self.last_days.get(code, today) < today:
                problem = f"the exchange rate of {code} expired on {self.last_days[code]}"
                raise FailedPrecondition("RATE_STALE", f"{problem}; staff must renew it")
        return convert(amount, to_code, self.rates)

    def estimate(self, amount: Money, to_code: str) -> Money:
        """Convert at any rate there is. Raises InvalidArgument."""
        samples = load_sample_rates()
        link = next((code for code in self.rates if code in samples), None)
        scaled = {c: r * self.rates[link] / samples[link] for c, r in samples.items() if link}
        return convert(amount, to_code, {**scaled, **self.rates})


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
        common = amount.amount / rates[amount.currency_code]
        return Money.of(to_currency_code, common * rates[to_currency_code]).rounded()


def parse_settings(settings: CurrencySettings) -> Exchange:
    """Parse stored settings. Without a shop currency, the sample rates apply."""
    shop = settings.shop_currency_code
    if not shop:
        samples = load_sample_rates()
        return Exchange(SAMPLE_CURRENCY, frozenset(samples), samples, {}, is_sample=True)
    age = timedelta(days=settings.max_rate_age_days)
    return Exchange(
        shop,
        frozenset([shop, *settings.offered_currency_codes]),
        {shop: Decimal(1)} | {each.currency_code: Decimal(each.rate) for each in settings.rates},
        {each.currency_code: date.fromisoformat(each.date) + age for each in settings.rates},
        settings.version,
    )


def normalize_settings(requested: CurrencySettings, today: date) -> CurrencySettings:
    """Return the settings to store, sorted and with defaults. Raises InvalidArgument."""
    shop, days = requested.shop_currency_code, requested.max_rate_age_days or RATE_AGE_DAYS_DEFAULT
    _check_code("shop_currency_code", shop)
    if not 1 <= days <= RATE_AGE_DAYS_MAX:
        message = f"max_rate_age_days must be 1 to {RATE_AGE_DAYS_MAX}, got {days}"
        raise InvalidArgument("max_rate_age_days", message)
    rates: dict[str, ExchangeRate] = {}
    for row in requested.rates:
        _check_code("rates.currency_code", code := row.currency_code)
        if code == shop or code in rates:
            problem = "is the shop's currency" if code == shop else "has two rates"
            raise InvalidArgument("rates.currency_code", f"{code} {problem}; remove this rate")
        rates[code] = _normalize_rate(row, today)
    offered = sorted(set(requested.offered_currency_codes) - {shop})
    for code in offered:
        if code not in rates:
            message = f"{code[:4]!r} has no exchange rate; add one before offering it"
            raise InvalidArgument("offered_currency_codes", message)
    return CurrencySettings(
        shop_currency_code=shop,
        offered_currency_codes=offered,
        rates=[rates[code] for code in sorted(rates)],
        max_rate_age_days=days,
        version=requested.version if requested.HasField("version") else None,
    )


def _check_code(field: str, code: str) -> None:
    if code not in DECIMALS:
        message = f"unknown currency {code[:4]!r}; use an ISO 4217 code such as EUR"
        raise InvalidArgument(field, message)


def _normalize_rate(row: ExchangeRate, today: date) -> ExchangeRate:
    code, rate = row.currency_code, copy(row)
    if not _RATE.fullmatch(row.rate) or not Decimal(row.rate):
        problem = f"the rate of {code} must be a positive decimal such as 1.25"
        raise InvalidArgument("rates.rate", f"{problem}, got {row.rate[:32]!r}")
    try:
        day = date.fromisoformat(row.date) if row.date else today
    except ValueError:
        day = date.max
    if day > today + timedelta(days=1):  # the merchant's day may be ahead of UTC
        problem = f"the date of {code} must be YYYY-MM-DD and not in the future"
        raise InvalidArgument("rates.date", f"{problem}, got {row.date[:32]!r}")
    rate.date = day.isoformat()
    return rate
