"""Filtered pages are full, and together hold every match once."""

from typing import Any

import pytest
from shop_store import MemoryStore

from dynamo_shop.store.paging import scan_matching


@pytest.mark.parametrize(("limit", "sizes"), [(50, [6]), (4, [4, 2]), (1, [1] * 6)])
async def test_rare_matches_fill_their_pages(limit: int, sizes: list[int]) -> None:
    table: Any = MemoryStore().strong("stock")
    for number in range(1001):
        await table.put(f"{number:04}", number)
    pages, token = list[list[int]](), b""
    while token or not pages:
        found, token = await scan_matching(table, lambda e: not e.value % 200, limit, token, 60_000)
        pages.append([entry.value for entry in found])
    assert list(map(len, pages)) == sizes
    assert [value for page in pages for value in page] == list(range(0, 1001, 200))
