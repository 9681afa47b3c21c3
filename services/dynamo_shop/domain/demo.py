"""Sample products and exchange rates apply only while the shop is a demo."""

import os

from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_protos.shop.currency_pb2 import CurrencySettings
from dynamo_shop.domain.sample_rates import RATE_AGE_DAYS_DEFAULT, SAMPLE_CURRENCY
from dynamo_shop.domain.stripe_settings import read_stripe_account


def is_demo(profile: ShopProfile) -> bool:
    """Return whether the shop has no name, and Stripe is off. Raises CannotServe."""
    return not profile.name and read_stripe_account(os.environ) is None


def apply_default_currency(settings: CurrencySettings, profile: ShopProfile) -> CurrencySettings:
    """Return the settings that apply. Only a demo has no currency, and so uses the sample rates."""
    if settings.shop_currency_code or is_demo(profile):
        return settings
    return CurrencySettings(
        shop_currency_code=SAMPLE_CURRENCY,
        max_rate_age_days=RATE_AGE_DAYS_DEFAULT,
        version=settings.version,
    )
