"""Which schedules the shop's simulations run: a few, or what `make sim-shop` asks for."""

import os


def seeds(usual: int) -> range:
    """The one of SHOP_SEED, else as many as SHOP_SEEDS says."""
    if one := os.environ.get("SHOP_SEED"):
        return range(int(one), int(one) + 1)
    return range(int(os.environ.get("SHOP_SEEDS") or usual))
