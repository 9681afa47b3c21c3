"""Read and write quorums overlap at every step of a table change."""

from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.config import TableConfig
from dynamo.errors import InvalidRequest
from dynamo.limits import Limits
from dynamo.model.effective_tables import stricter
from dynamo.model.schema import TABLES_MAX, Schema, founding_schema
from dynamo.model.types import TableId

N_MAX = 5


@st.composite
def tables(draw: st.DrawFn) -> TableConfig:
    n = draw(st.integers(1, N_MAX))
    r, w = draw(st.integers(1, n)), draw(st.integers(1, n))
    return TableConfig("t", TableId(1), n, r, w, sloppy=draw(st.booleans()))


def quorums(table: TableConfig, size: int) -> list[set[int]]:
    """Enumerate the quorums among the first N owners."""
    return [set(some) for some in combinations(range(table.n), size + table.extra)]


@given(tables(), tables())
def test_transition_quorum_satisfies_both_definitions(
    before: TableConfig, after: TableConfig
) -> None:
    now = stricter(before, after)
    assert now.n == max(before.n, after.n)
    for letter in "rw":
        for some in quorums(now, getattr(now, letter)):
            for table in (before, after):
                assert len(some & set(range(table.n))) >= getattr(table, letter)


@given(tables(), tables())
def test_old_and_transition_quorums_overlap(before: TableConfig, after: TableConfig) -> None:
    now = stricter(before, after)
    if before.r + before.w > before.n:
        for read in quorums(before, before.r):
            assert all(read & written for written in quorums(now, now.w))
        for written in quorums(before, before.w):
            assert all(read & written for read in quorums(now, now.r))


@given(tables(), tables())
def test_transition_is_as_available_as_the_stricter_definition(
    before: TableConfig, after: TableConfig
) -> None:
    now = stricter(before, after)
    for letter in "rw":
        may_be_away = now.n - (getattr(now, letter) + now.extra)
        assert may_be_away >= 0
        assert may_be_away == min(t.n - getattr(t, letter) for t in (before, after))


@given(tables(), tables())
def test_overlapping_read_sees_every_write_during_a_transition(
    before: TableConfig, after: TableConfig
) -> None:
    now = stricter(before, after)
    assert now.r_overlapping <= now.n - now.extra
    for written in (*quorums(before, before.w), *quorums(now, now.w)):
        assert all(read & written for read in quorums(now, now.r_overlapping))


class TestTableCommands:
    """Random table commands against a simple model."""

    orders = st.lists(
        st.tuples(
            st.sampled_from(("create", "alter", "drop", "settle")),
            st.sampled_from("abcd"),
            st.fixed_dictionaries(
                {},
                optional={"n": st.integers(1, 4), "r": st.integers(1, 4), "sloppy": st.booleans()},
            ),
        ),
        max_size=30,
    )

    @given(orders)
    def test_ids_are_unique_and_drops_are_remembered(
        self, orders: list[tuple[str, str, dict[str, int]]]
    ) -> None:
        schema = founding_schema([TableConfig("a", TableId(7))])
        seen, gone = {7}, set[int]()
        for order, name, options in orders:
            before = schema
            try:
                schema = _done(schema, order, name, options)
            except InvalidRequest:
                continue
            ids = {table.id for table in schema.tables}
            fresh, left = (
                ids - {table.id for table in before.tables},
                {table.id for table in before.tables} - ids,
            )
            assert not fresh & seen
            seen, gone = seen | fresh, gone | left
            assert all(schema.is_dropped(id) == (id in gone) for id in range(60))
            assert len(schema.dropped) <= len(schema.tables) + 2
            assert {table.id for table in schema.effective_tables()} == ids
            assert Schema.unpack(schema.pack()) == schema


def _done(schema: Schema, order: str, name: str, options: dict[str, int]) -> Schema:
    match order:
        case "create":
            return schema.created(name, options, 3, Limits())
        case "alter":
            return schema.altered(name, options, 3, Limits())
        case "drop":
            return schema.without(name)
    return schema.finish_transitions()


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"conflict_rule": "lww"}, "conflict_rule of a is siblings and cannot be changed"),
        ({"id": 9}, "id of a is 7 and cannot be changed"),
        ({"n": 4}, "N=4 is above the 3 nodes that hold data"),
        ({"w": 4}, "W=4 is above N=3"),
        ({"speed": 4}, "unknown table option speed"),
        ({"r": None}, "tables.a.r: None must be a whole number"),
        ({"r": 2}, "a already has these settings"),
        ({"value_bytes_max": 1 << 40}, "is above"),
    ],
)
def test_invalid_change_is_rejected(options: dict[str, object], reason: str) -> None:
    schema = founding_schema([TableConfig("a", TableId(7))])
    with pytest.raises(InvalidRequest, match=reason):
        schema.altered("a", options, 3, Limits())


@given(tables(), st.integers(1, N_MAX), st.booleans())
def test_raising_n_alone_keeps_the_overlap(old: TableConfig, added: int, by_region: bool) -> None:
    n, schema = old.n + added, founding_schema([old], (("eu", 0),) if by_region else ())
    size = {"regions": f"eu:{n}"} if by_region else {"n": n}
    new = schema.altered("t", size, n, Limits()).table("t")
    assert (new.r + new.w > n) == (old.r + old.w > old.n)
    assert new.r >= old.r
    assert new.w >= old.w
    chosen = schema.altered("t", size | {"r": 1}, n, Limits()).table("t")
    assert (chosen.r, chosen.w) == (1, old.w)


@given(st.lists(st.integers(1, N_MAX), min_size=2, unique=True))
def test_majorities_follow_n(sizes: list[int]) -> None:
    schema = founding_schema(()).created("t", {"n": sizes[0]}, N_MAX, Limits())
    for n in sizes[1:]:
        schema = schema.altered("t", {"n": n}, N_MAX, Limits())
        assert schema.table("t").r == schema.table("t").w == n // 2 + 1


def test_table_count_is_limited() -> None:
    schema = founding_schema(())
    for number in range(TABLES_MAX):
        schema = schema.created(f"t{number}", {}, 3, Limits())
    with pytest.raises(InvalidRequest, match="tables is reached"):
        schema.created("one-more", {}, 3, Limits())
    schema.without("t7").created("one-more", {}, 3, Limits())
