"""Filtered pages are full, and together hold every match once."""

from typing import Any

import pytest
from shop.store import MemoryStore

from dynamo_shop.store.paging import query_matching, scan_matching
from dynamo_shop.util.deadline import Deadline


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


@pytest.mark.parametrize(("limit", "sizes"), [(50, [6]), (6, [6]), (4, [4, 2]), (1, [1] * 6)])
async def test_rare_matches_of_one_key_fill_their_pages(limit: int, sizes: list[int]) -> None:
    async def load(entry: Any) -> int | None:
        return None if entry.value % 20 else int(entry.value)

    table: Any = MemoryStore().strong("queue")
    for number in range(110):
        await table.put("all", number, sort_key=f"{number:04}")
    pages, token = list[list[int]](), ""
    while token or not pages:
        found, token = await query_matching(table, "all", load, limit, token, Deadline(60_000))
        pages.append(found)
    assert list(map(len, pages)) == sizes
    assert [value for page in pages for value in page] == list(range(0, 110, 20))
