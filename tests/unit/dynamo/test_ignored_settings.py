"""The warning about quorums that a strong table does not use."""

from dynamo.config import builtin
from dynamo.model.ignored_settings import describe_ignored


def test_quorums_are_compared_with_the_n_that_is_given_with_them():
    table = next(each for each in builtin(3).tables if each.is_strong)
    assert table.n == 3
    assert describe_ignored(table, {"n": 1, "r": 1, "w": 1}) is None
    assert "its 5 owners" in describe_ignored(table, {"n": 5, "r": 2})
