"""The cart replay writes each line exactly once and detects lost or duplicated lines."""

import pytest
from fakes.table import FakeDatabase, FakeTable

from dynamo_bench.harness.retail.dataset import SAMPLE, Invoice, group_invoices, read_rows
from dynamo_bench.performance.retail.replay import (
    CartComparison,
    Replayer,
    ReplayTimeout,
    TableNotEmpty,
    cart_lines,
    compare_cart,
    merge_siblings,
)

INVOICES = group_invoices(read_rows(SAMPLE, 200))
TWO_LINES = Invoice("1", [("1", "a"), ("1", "a")])


def replayer(table: FakeTable, unknown_first: int = 0, retry_timeout_s: float = 60.0) -> Replayer:
    database = FakeDatabase(table, unknown_first)
    return Replayer(database, table, in_flight=4, retry_timeout_s=retry_timeout_s, pause_s=0)


async def test_every_line_is_found_in_its_cart() -> None:
    table = FakeTable()
    stats = await replayer(table).write(INVOICES)
    comparison = await replayer(table).compare(INVOICES)
    assert stats.operations == 200
    assert comparison == CartComparison(len(INVOICES), 200, 0, 0, 0, 0)
    assert comparison.exact


@pytest.mark.parametrize("fault", ["not applied", "lost", "late"])
async def test_a_failed_update_is_repeated_only_if_it_was_not_applied(fault: str) -> None:
    table = FakeTable([None, fault, None, fault])
    stats = await replayer(table, unknown_first=3).write(INVOICES)
    assert (await replayer(table).compare(INVOICES)).exact
    assert stats.operations == 200
    assert sum(stats.errors.values()) >= 2


async def test_replay_times_out_on_an_unavailable_cluster() -> None:
    table = FakeTable(["not applied"] * 1000)
    with pytest.raises(ReplayTimeout, match="needed 2, got 1"):
        await replayer(table, retry_timeout_s=0).write(INVOICES)


async def test_a_second_replay_into_one_table_is_refused() -> None:
    table = FakeTable()
    await replayer(table).write(INVOICES)
    with pytest.raises(TableNotEmpty, match="536365"):
        await replayer(table).write(INVOICES)


async def test_progress_reaches_one() -> None:
    fractions: list[float] = []
    table = FakeTable()
    await replayer(table).write(INVOICES, fractions.append)
    assert fractions == sorted(fractions)
    assert fractions[-1] == 1.0


def test_equal_rows_of_an_invoice_are_different_lines() -> None:
    assert list(cart_lines(TWO_LINES)) == [(1, "1", "a"), (2, "1", "a")]


@pytest.mark.parametrize(
    ("values", "missing", "twice", "foreign", "siblings"),
    [
        ([[(1, "1", "a"), (2, "1", "a")]], 0, 0, 0, 0),
        ([[[2, "1", "a"], [1, "1", "a"]]], 0, 0, 0, 0),
        ([], 2, 0, 0, 0),
        ([[(1, "1", "a")]], 1, 0, 0, 0),
        ([[(1, "1", "a"), (2, "1", "a"), (2, "1", "a")]], 0, 1, 0, 0),
        ([[(1, "1", "a"), (2, "1", "b")]], 1, 0, 1, 0),
        ([[(1, "1", "a")], [(1, "1", "a"), (2, "1", "a")]], 0, 0, 0, 1),
        ([[(1, "1", "a"), (1, "1", "a")], [(2, "1", "a")]], 0, 1, 0, 1),
    ],
)
def test_cart_is_compared_with_its_invoice(
    values: list[list[tuple[int, str, str]]], missing: int, twice: int, foreign: int, siblings: int
) -> None:
    comparison = compare_cart(TWO_LINES, values)
    assert comparison == CartComparison(1, 2, missing, twice, foreign, siblings)
    assert comparison.exact is not bool(missing or twice or foreign)


def test_merge_does_not_duplicate_shared_lines() -> None:
    assert merge_siblings([[(1, "a"), (3, "c")], [(1, "a"), (2, "b")]]) == [
        (1, "a"),
        (2, "b"),
        (3, "c"),
    ]
