"""What the category conditions of promotions and tax rates match, for staff to check."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from difflib import get_close_matches
from itertools import pairwise
from typing import NamedTuple

from dynamo_shop.domain.products.categories import (
    fold_category,
    rejoin_categories,
    split_conditions,
)
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.util.concurrency import for_each

SEARCH_CONCURRENCY, COUNTING_S = 4, 5.0


class Coverage(NamedTuple):
    products: int | None
    """A variant counts as a product. None if search did not answer."""
    unmatched: dict[str, str]
    """Each condition that no product meets, and the most similar category or ""."""
    paths: list[str]
    """Neighbouring conditions that some product has together, as the levels of a path would be."""


async def parse_conditions(view: View, text: str) -> list[str]:
    """Read a form's category field. The commas of an existing category need no escape."""
    conditions = split_conditions(text)
    if len(conditions) > 1:
        return rejoin_categories(conditions, await _list_categories(view))
    return conditions


async def measure_coverage(view: View, lists: Sequence[Sequence[str]]) -> list[Coverage]:
    """Return the coverage of each list of alternative conditions."""
    counts: dict[tuple[str, ...], int | None] = {}

    async def count(conditions: tuple[str, ...]) -> None:
        search = view.visit.call("search.Search", categories=conditions, limit=1, omit_facets=True)
        found = await view.attempt(search)
        counts[conditions] = found.total if found else None

    singles = {(each,) for names in lists for each in (*names, *_list_paths(names))}
    with suppress(TimeoutError):
        async with asyncio.timeout(COUNTING_S):
            await for_each(
                singles | set(map(tuple, filter(None, lists))), count, SEARCH_CONCURRENCY
            )
    known = await _list_categories(view) if 0 in counts.values() else []
    return [
        Coverage(
            counts.get(tuple(names)),
            {each: _find_similar(each, known) for each in names if counts.get((each,)) == 0},
            [path for path in _list_paths(names) if counts.get((path,))],
        )
        for names in lists
    ]


def _list_paths(conditions: Iterable[str]) -> list[str]:
    return [" > ".join(pair) for pair in pairwise(conditions)]


def _find_similar(condition: str, categories: Iterable[str]) -> str:
    spellings = {fold_category(each): each for each in categories}
    return "".join(
        map(spellings.__getitem__, get_close_matches(fold_category(condition), spellings, 1))
    )


async def _list_categories(view: View) -> list[str]:
    found = await view.attempt(view.visit.call("search.Search", limit=1, all_facet_values=True))
    return [each.value for each in found.categories] if found else []
