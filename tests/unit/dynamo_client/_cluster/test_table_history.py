"""Which table an id stands for, across drops, restores and a new cluster."""

from typing import Any

import pytest

from dynamo.config import TableConfig
from dynamo.errors import Unavailable, UnknownTable
from dynamo.model.types import TableId
from dynamo_client._cluster.table_history import FORMER_MAX, TableHistory
from dynamo_client._cluster.view import View

UNUSED: Any = None


def build_view(*, restored: bool = False, rule: Any = "siblings", **ids: int) -> View:
    by_name = {name: TableConfig(name, TableId(id), conflict_rule=rule) for name, id in ids.items()}
    tables = {table.id: table for table in by_name.values()}
    flagged = frozenset(tables if restored else ())
    return View(UNUSED, tables, by_name, UNUSED, UNUSED, {}, UNUSED, flagged)


def follow(*views: View) -> View:
    history = TableHistory()
    return [history.link(view) for view in views][-1]


def test_ids_follow_their_names_through_restores() -> None:
    first, second = build_view(restored=True, a=20, b=10), build_view(restored=True, a=30, b=40)
    view = follow(build_view(a=1, b=2), first, second)
    assert [view.table_by_id(TableId(id)).id for id in (1, 2, 20, 10)] == [30, 40, 30, 40]


@pytest.mark.parametrize(
    "later",
    [build_view(a=2), build_view(restored=True, b=2), build_view(restored=True, rule="lww", a=2)],
    ids=["created again", "not in the backup", "another rule"],
)
def test_other_tables_are_not_followed(later: View) -> None:
    with pytest.raises(UnknownTable):
        follow(build_view(a=1), later).table_by_id(TableId(1))


def test_a_lost_table_is_unavailable_until_it_is_back() -> None:
    history = TableHistory()
    history.link(build_view(a=1, b=7))
    with pytest.raises(Unavailable):
        history.link(build_view(a=1), is_new_cluster=True).table_by_id(TableId(7))
    assert history.link(build_view(a=1, b=9)).table_by_id(TableId(7)).id == 9


def test_an_id_never_changes_its_name() -> None:
    """A new cluster was founded with the tables of cluster.yml in another order."""
    with pytest.raises(UnknownTable):
        follow(build_view(a=1, b=2), build_view(a=2, b=1)).table_by_id(TableId(1))


def test_former_tables_are_bounded() -> None:
    many = build_view(**{f"t{id}": id for id in range(1, FORMER_MAX + 2)})
    last = f"t{FORMER_MAX + 1}"
    view = follow(many, build_view(restored=True, t1=10_000, **{last: 10_001}))
    assert list(view.successors) == [FORMER_MAX + 1]
