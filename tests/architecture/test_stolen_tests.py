"""A worker that goes back within a module gets new fixtures."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.integration]

SECOND_HALF_FIRST = """
from itertools import pairwise

def pytest_runtestloop(session):
    for item, nextitem in pairwise([*session.items[2:], *session.items[:2], None]):
        item.config.hook.pytest_runtest_protocol(item=item, nextitem=nextitem)
    return True
"""
SHARING_TESTS = """
import pytest

@pytest.fixture(scope="module")
def users(): return []

@pytest.mark.parametrize("expected", [[0], [0, 1], [2], [2, 3]])
def test_shared(users, expected):
    users.append(expected[-1])
    assert users == expected
"""


@pytest.mark.parametrize(
    ("options", "summary"),
    [(["-p", "plugins.stolen_tests"], "4 passed"), ([], "2 failed, 2 passed")],
)
def test_fixtures_are_shared_only_forwards(
    tmp_path: Path, options: list[str], summary: str
) -> None:
    (tmp_path / "conftest.py").write_text(SECOND_HALF_FIRST)
    (tmp_path / "test_sharing.py").write_text(SHARING_TESTS)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "--disable-plugin-autoload", *options],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[1] / "support")},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert f"= {summary} in" in done.stdout
