"""Marks the tests of `make test` as `short`. The later stages of CI run all others.

They should take five minutes on two cores.
"""

import re
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
RELEASE = re.search(r"(?m)^RELEASE \?= (\w+)", (ROOT / "Makefile").read_text())[1]

QUICK_FOLDERS = (
    "tests/architecture/",
    "tests/guarantees/",
    "tests/unit/dynamo/",
    "tests/unit/dynamo_client/",
    "tests/unit/dynamo_node/",
)
"""Their tests are included unless they are `slow` or start processes."""

SAMPLES = {
    "tests/compatibility/test_released_data.py": f"*{RELEASE}*",
    "tests/guarantees/durability/test_killed_processes.py": "*",
    "tests/guarantees/matrix/test_every_kind.py": "*",
    "tests/integration/test_ddb_local.py": "test_tables_streams_and_backups_survive_a_restart",
    "tests/integration/test_tutorial.py": "*",  # includes the tuning harness
    "tests/properties/test_short_histories.py": "test_short_*",
    "tests/simulation/test_seeds.py": "test_guarantees_hold?0?",
    "tests/simulation/test_strong_tables.py": "test_items_are_linearizable_and_*_version?0?",
    "tests/unit/dynamo_shop/gateway/test_shop_gateway_rest.py": "test_purchase_with_a_challenge",
}
"""Patterns for the names of the slower tests that are included, by file."""


def pytest_ignore_collect(collection_path, config):
    """`-m short` does not import the other modules."""
    if config.option.markexpr == "short" and collection_path.match("test_*.py"):
        path = collection_path.relative_to(ROOT).as_posix()
        return not path.startswith((*QUICK_FOLDERS, *SAMPLES)) or None
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    unmatched = set(SAMPLES)
    for item in items:
        path, marks = item.nodeid.partition("::")[0], {mark.name for mark in item.iter_markers()}
        is_quick = path.startswith(QUICK_FOLDERS) and not marks & {"slow", "integration"}
        if "long" not in marks and (is_quick or fnmatchcase(item.name, SAMPLES.get(path, ""))):
            item.add_marker("short")
            unmatched.discard(path)
    if unmatched and config.option.markexpr == "short" and not config.option.file_or_dir:
        raise pytest.UsageError(f"no test matches in {sorted(unmatched)}; update {__file__}")
