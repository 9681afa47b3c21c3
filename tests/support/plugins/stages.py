"""Assigns each test to one stage, which `--stage NAME` runs. Each stage is a make target.

A stage has tests of one kind, so that those in real time never compete with the CPU-bound ones in
virtual time. Importing all modules takes half a minute, so a stage skips those that it can.

If its command line selects no tests, pytest runs the short stages, as `make test` does.
"""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
RELEASE = re.search(r"(?m)^RELEASE \?= (\w+)", (ROOT / "Makefile").read_text())[1]

SHORT_STAGES = ("short-virtual", "short-real")
STAGES = (
    *SHORT_STAGES,  # `make test`
    *("virtual", "real", "processes", "operations"),  # the rest of `.ci/run`
    *("long-virtual", "long-real", "exclusive"),  # the rest of `make test-all`
    "external",
)
VIRTUAL_FOLDERS = (
    "tests/architecture/",
    "tests/guarantees/",
    "tests/properties/",
    "tests/simulation/",
    *(
        f"tests/unit/dynamo/{name}/"
        for name in ("coordination", "kernel", "membership", "repair", "ring", "strong", "testing")
    ),
)
"""Their tests are CPU-bound and have no real deadline, unless they are marked `integration`."""
QUICK_FOLDERS = (
    "tests/architecture/",
    "tests/guarantees/",
    "tests/unit/dynamo/",
    "tests/unit/dynamo_client/",
    "tests/unit/dynamo_node/",
)
"""Their tests are in `make test`, unless they are `slow` or start processes."""
SAMPLES = {
    "tests/compatibility/test_released_data.py": (
        f"(?!.*(shop|embedded|shared|restored|locks)).*{RELEASE}"
    ),
    "tests/guarantees/durability/test_killed_processes.py": "test_",
    "tests/guarantees/matrix/test_every_kind.py": "test_",
    "tests/integration/dynamodb/test_ddb_local.py": (
        "test_tables_streams_and_backups_survive_a_restart"
    ),
    "tests/integration/manual/test_tutorial.py": "test_the_tour",  # includes the tuning harness
    "tests/properties/test_short_histories.py": "test_short_",
    "tests/unit/dynamo_shop/gateway/test_shop_gateway_rest.py": "test_purchase_with_a_challenge",
}
"""Patterns for the start of the names of the slower tests of `make test`, by file."""
OPERATIONS = {
    "tests/integration/backups/test_continuous_backup.py": "test_",
    "tests/integration/membership/test_ring_changes.py": "test_",
    "tests/integration/node/test_workers.py": "test_a_node_runs_restarts_and_resizes_its_workers",
}
"""The `long` tests that every change must pass."""
OWN_MARKERS = {"processes": "integration", "exclusive": "exclusive"}
"""Stages that import only the modules which name their marker. In tests/deploy, a helper does."""
SHORT_SUITE_NOTE = (
    "This was the short suite. For other tests, name a path, a marker (-m) or a --subject,"
    " or run `make test-all`."
)
_SELECTED = pytest.StashKey[tuple[str, ...]]()
"""The stages of this run. If there are none, tests are not filtered by stage."""


def is_listed(item, patterns):
    pattern = patterns.get(item.nodeid.partition("::")[0])
    return pattern is not None and re.match(pattern, item.name) is not None


def find_stage(item):
    path, marks = item.nodeid.partition("::")[0], {mark.name for mark in item.iter_markers()}
    is_virtual = path.startswith(VIRTUAL_FOLDERS) and "integration" not in marks
    kind = "virtual" if is_virtual else "real"
    if "external" in marks:
        return "external"
    if "exclusive" in marks:
        return "exclusive"
    if "long" in marks:
        return "operations" if is_listed(item, OPERATIONS) else f"long-{kind}"
    is_quick = path.startswith(QUICK_FOLDERS) and not marks & {"slow", "integration"}
    if is_quick or is_listed(item, SAMPLES):
        return f"short-{kind}"
    if "integration" in marks:
        return "processes"
    return kind


def may_have_tests(stage, path):
    is_virtual = path.startswith(VIRTUAL_FOLDERS)
    if stage.endswith("virtual") and not is_virtual:
        return False
    if stage.startswith("short"):
        is_quick = path.startswith(QUICK_FOLDERS) and is_virtual == (stage == "short-virtual")
        return is_quick or path in SAMPLES
    if stage == "real":
        return not is_virtual
    return stage != "operations" or path in OPERATIONS


def select_stages(config):
    if stage := config.getoption("stage"):
        return (stage,)
    has_paths = config.args_source is not config.ArgsSource.TESTPATHS
    has_filter = any(config.getoption(name, None) for name in ("markexpr", "keyword", "subject"))
    repeats_failures = config.getoption("lf", False) and config.cache.get("cache/lastfailed", {})
    return () if has_paths or has_filter or repeats_failures else SHORT_STAGES


def pytest_addoption(parser):
    parser.addoption("--stage", choices=STAGES, help="run the tests of one stage")


def pytest_configure(config):
    config.stash[_SELECTED] = select_stages(config)
    if config.stash[_SELECTED] == SHORT_STAGES and config.option.rotation is None:
        config.option.rotation = RELEASE  # Any fixed name runs as many cases as `make test`.


def pytest_terminal_summary(terminalreporter, config):
    if config.stash[_SELECTED] == SHORT_STAGES:
        terminalreporter.line(SHORT_SUITE_NOTE)


def pytest_ignore_collect(collection_path, config):
    if (selected := config.stash[_SELECTED]) and collection_path.match("test_*.py"):
        path = collection_path.relative_to(ROOT).as_posix()
        marker = OWN_MARKERS.get(config.getoption("stage"))
        if marker and not path.startswith("tests/deploy/"):
            return f"mark.{marker}" not in collection_path.read_text("utf-8") or None
        return not any(may_have_tests(stage, path) for stage in selected) or None
    return None


def pytest_collection_modifyitems(config, items):
    if not (selected := config.stash[_SELECTED]):
        return
    paths = {item.nodeid.partition("::")[0] for item in items}
    for path, pattern in (*SAMPLES.items(), *OPERATIONS.items()):
        names = (item.name for item in items if item.nodeid.startswith(path))
        is_stale = path in paths and not any(re.match(pattern, name) for name in names)
        if not (ROOT / path).exists() or (is_stale and not config.option.file_or_dir):
            raise pytest.UsageError(f"no test of {path} matches {pattern}; update {__file__}")
    config.hook.pytest_deselected(
        items=[item for item in items if find_stage(item) not in selected]
    )
    items[:] = [item for item in items if find_stage(item) in selected]
