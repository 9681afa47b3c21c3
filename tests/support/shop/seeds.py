"""Seed selection for the shop's simulations and `make sim-shop`."""

import os


def seeds(default: int) -> range:
    """Return SHOP_SEED alone, or the first SHOP_SEEDS (else `default`) seeds."""
    if one := os.environ.get("SHOP_SEED"):
        return range(int(one), int(one) + 1)
    return range(int(os.environ.get("SHOP_SEEDS") or default))
