"""Where the shop's tables go, and how its copies of settings cope with distance."""

import pytest
from shop.store import FAILURE
from timing.virtual_loop import passing, run_virtually

from dynamo_client import QuorumNotReached
from dynamo_shop.store.isolation import Isolation, RegionIsolated
from dynamo_shop.store.placement import choose_regions, place_globally, place_locally
from dynamo_shop.util.cache import LastingCopy


@pytest.mark.parametrize(
    ("nodes", "local", "spread"),
    [
        ([3], [3], [3]),
        ([3, 3], [3, 3], [2, 2]),
        ([3, 3, 3], [3, 3, 3], [2, 2, 1]),
        ([5, 3, 1], [3, 3], [2, 2, 1]),
        ([3, 1, 1], [3], [1, 1, 1]),
        ([1, 1, 1], [1, 1, 1], [1, 1, 1]),
        ([3] * 6, [3] * 6, [1] * 5),
    ],
)
def test_replicas_by_region(nodes, local, spread):
    holders = dict(zip("abcdef", nodes, strict=False))
    assert list(place_locally(holders).values()) == local
    assert list(place_globally(holders).values()) == spread


def test_new_table_goes_where_the_shop_is():
    holders = {"eu": 3, "us": 3, "ap": 1}
    assert choose_regions({"cart": {"regions": {"us": 3}}}, holders) == holders
    moved = {"shop_cart": {"regions": {"us": 3}}, "shop_stock": {"regions": {"us": 2, "ap": 1}}}
    assert list(choose_regions(moved, holders).items()) == [("us", 3), ("ap", 1)]


async def test_guarded_table_fails_only_while_the_region_is_cut_off():
    class Table:
        async def get(self, key):
            return key

    isolation = Isolation()
    get = isolation.guard(Table()).get
    isolation.cause = QuorumNotReached(FAILURE)
    with pytest.raises(RegionIsolated) as refusal:
        await get("a")
    assert refusal.value.outcome == "not applied"
    isolation.cause = None
    assert await get("a") == "a"


def test_copy_follows_a_source_that_is_slower_than_a_request_waits():
    async def run():
        values = iter(("old", "new", "overtaken", "edited"))

        async def load(timeout_ms):
            value = next(values)
            await passing(0 if value == "edited" else 0.9)
            return value

        copy = LastingCopy(load, 5)
        assert await copy.get(1000) == "old"
        await passing(6)
        assert await copy.get(1000) == "old"
        await passing(1)
        assert await copy.get(1000) == "new"
        await passing(6)
        assert await copy.get(1000) == "new"
        copy.invalidate()
        assert await copy.get(1000) == "edited"
        await passing(1)
        assert await copy.get(1000) == "edited"

    run_virtually(run())
