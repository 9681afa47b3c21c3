"""The regions of the shared `tx-` tables protect every transactional table."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.model.transactional_regions import Regions, choose_shared_regions

NAMES = ("eu", "us", "ap", "sa", "af")
PLACEMENTS = st.dictionaries(st.sampled_from(NAMES), st.integers(1, 3), min_size=1).map(
    lambda counts: tuple(counts.items())
)


def count_left(regions: Regions, lost: str) -> tuple[int, int]:
    """Return the replicas that remain, and the size of a quorum."""
    total = sum(count for _, count in regions)
    return total - dict(regions).get(lost, 0), total // 2 + 1


def is_available(regions: Regions, lost: str) -> bool:
    left, quorum = count_left(regions, lost)
    return left >= quorum


def keeps_writes(regions: Regions, lost: str) -> bool:
    return dict(regions).get(lost, 0) < count_left(regions, lost)[1]


@given(st.lists(PLACEMENTS, min_size=1, max_size=4))
def test_with_a_spare_region_they_survive_whatever_a_table_survives(tables: list[Regions]) -> None:
    shared = choose_shared_regions(tables, NAMES)
    for lost in NAMES:
        assert is_available(shared, lost) or not any(is_available(each, lost) for each in tables)


@given(st.lists(PLACEMENTS, min_size=1, max_size=4))
def test_without_one_they_lose_no_more_and_fit_the_tables_regions(tables: list[Regions]) -> None:
    shared = choose_shared_regions(tables, ())
    for lost in NAMES:
        assert keeps_writes(shared, lost) or not any(keeps_writes(each, lost) for each in tables)
    for name, count in shared:
        assert any(dict(each).get(name, 0) >= count for each in tables)
