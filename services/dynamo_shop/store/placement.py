"""Which regions store the shop's tables (design/shop.md#regions)."""

from collections import Counter
from collections.abc import Mapping
from typing import Any

PREFIX = "shop_"
LOCAL_REPLICAS, GLOBAL_REPLICAS = 3, 5
"""Per region, and in all."""


def choose_regions(
    tables: Mapping[str, Mapping[str, Any]], holders: Mapping[str, int]
) -> dict[str, int]:
    """Return the number of nodes in each region for a new table, home first.

    A new shop uses all regions, oldest first. An existing one stays where it is.
    """
    placed = [each.get("regions", {}) for name, each in tables.items() if name.startswith(PREFIX)]
    names = [name for regions in placed for name in regions] or list(holders)
    return {name: holders[name] for name in names if holders.get(name)}


def place_locally(holders: Mapping[str, int], n: int = LOCAL_REPLICAS) -> dict[str, int]:
    """Return `n` replicas in each region. A smaller region, such as a witness, gets none."""
    n = min(n, max(holders.values()))
    return {name: n for name, count in holders.items() if count >= n}


def place_globally(holders: Mapping[str, int]) -> dict[str, int]:
    """Spread replicas so that, from three regions on, a majority survives the loss of any one."""
    if len(holders) == 1:
        return place_locally(holders)
    seconds = [name for name, count in holders.items() if count > 1]
    chosen = [*holders, *seconds][:GLOBAL_REPLICAS]
    if len(holders) > 2 and len(chosen) < GLOBAL_REPLICAS:
        chosen = list(holders)
    return dict(Counter(chosen))
