"""Rank recommendations by co-purchases, falling back to featured products by category."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

INPUT_PRODUCTS_MAX = 50
"""Input products considered per request; the rest are ignored."""
LIMIT_DEFAULT, LIMIT_MAX = 5, 50


def merge_rankings(related: Sequence[Sequence[str]], inputs: Collection[str]) -> list[str]:
    """Merge ranked lists by reciprocal rank, excluding the input products."""
    votes: dict[str, float] = defaultdict(float)
    for others in related:
        for rank, product_id in enumerate(others):
            votes[product_id] += 1 / (1 + rank)
    candidates = [id for id in votes if id not in inputs]
    return sorted(candidates, key=lambda id: (-votes[id], id))


def rank_by_category(
    categories: Mapping[str, Collection[str]], inputs: Collection[str]
) -> list[str]:
    """Rank other products by the number of categories they share with the inputs."""
    input_categories = {category for id in inputs for category in categories.get(id, ())}
    others = [id for id in categories if id not in inputs]
    return sorted(others, key=lambda id: (-len(input_categories & set(categories[id])), id))
