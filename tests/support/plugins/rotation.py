"""`--rotation NAME` runs only some cases of costly tests. Every test function still runs.

NAME determines the cases; the Makefile passes the commit. A test that is marked `long` runs one
case, `rotating(3)` runs three, and `rotating(by="release")` runs all cases of one release.
"""

from collections import defaultdict
from hashlib import sha256

import pytest

EVERY_CASE = "all"


def pytest_addoption(parser):
    parser.addoption("--rotation", help="chooses the cases of costly tests; `all` runs every case")


def pytest_configure(config):
    config.addinivalue_line(
        "markers", "rotating(count=1, by=None): see tests/support/plugins/rotation.py"
    )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if (rotation := config.getoption("rotation")) in (None, EVERY_CASE):
        return
    functions = defaultdict(list)
    for item in items:
        functions[item.nodeid.partition("[")[0], bool(item.get_closest_marker("long"))].append(item)
    chosen = set()
    for (_, is_long), cases in functions.items():
        for mark in cases[0].iter_markers("rotating"):
            cases = choose(rotation, cases, *mark.args, **mark.kwargs)
        chosen.update(choose(rotation, cases) if is_long else cases)
    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = [item for item in items if item in chosen]


def choose(rotation, cases, count=1, by=None):
    """Tests that rotate by an argument agree on its value, and so can share a fixture."""

    def rank(item):
        name = item.nodeid if by is None else item.callspec.params[by]
        return sha256(f"{rotation} {getattr(name, 'name', name)}".encode()).digest()

    first = sorted(set(map(rank, cases)))[:count]
    return [item for item in cases if rank(item) in first]
