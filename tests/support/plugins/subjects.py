"""`--subject NAME` runs one subject's tests at every level, and imports no other test module.

A file belongs to a subject if one of its folders has the subject's name, or if a word of its path
begins with one of the subject's keywords. Keywords find the tests that are filed by package or
guarantee, and give a file such as `regions/test_region_backups.py` both of its subjects.

pyproject.toml loads this plugin. conftest.py cannot: pytest would take the subjects `client` and
`node` for the directories of those names, and look for its conftest.py there.
"""

import re
from pathlib import Path

TESTS = Path(__file__).parents[2]

SUBJECTS = {
    "backups": "backup snapshot restore archive rewind",
    "benchmarks": "bench staleness",
    "chaos": "chaos drill",
    "cli": "cli_ cli.py command_lines terminal sigpipe entrypoints",
    "client": "client field_types value_types model_evolution export_rows django",
    "coordination": "quorum_read known_outcomes _availability scenarios kernel batch hot_key",
    "dynamodb": "ddb",
    "embedded": "embedded sharing_with_a_release",
    "expiry": "expiry expiries expired_doc expired_item expired_value ttl touch permanent_deletes",
    "grpc": "grpc dynamo_node/test_api",
    "manual": "manual doc_links example guide site.py",
    "membership": "member ring placement joint_owner change_plan rolling_upgrade",
    "monitoring": "monitoring doctor console health metrics alert otel",
    "node": "dynamo_node process/ wire/ messages/ workers frame dynamo/test_config",
    "regions": "region global_tables residency",
    "repair": "repair anti_entropy convergence merkle test_hint rebuild tree fingerprint",
    "security": "secur authorization tls encryption certificate keyring permission grants",
    "shop": "shop saga",
    "simulator": "testing/ short_histories",
    "storage": "storage durability disk damaged_store checkpoint released_data",
    "streams": "stream watches api_watch change_cursor group_state",
    "strong": "strong linearizability register increment_ increments increment.py",
    "tables": "table schema crdt document sibling records/ record_ dvvset vclock every_kind",
    "transactions": "transaction",
}
"""The keywords of each subject. The names are the folders of `integration` and `simulation`."""


def has_subject(file, subject):
    path = file.relative_to(TESTS)
    keywords = "|".join(map(re.escape, SUBJECTS[subject].split()))
    return subject in path.parts or bool(re.search(rf"(?<![a-z])({keywords})", path.as_posix()))


def is_selected(file, config):
    subjects = config.getoption("subject")
    return not subjects or any(has_subject(file, subject) for subject in subjects)


def pytest_addoption(parser):
    parser.addoption(
        "--subject", action="append", choices=SUBJECTS, help="run a subject's tests; repeatable"
    )


def pytest_ignore_collect(collection_path, config):
    return (collection_path.match("test_*.py") and not is_selected(collection_path, config)) or None


def pytest_collection_modifyitems(config, items):
    """pytest collects a file on its command line without calling `pytest_ignore_collect`."""
    others = {file for file in {item.path for item in items} if not is_selected(file, config)}
    config.hook.pytest_deselected(items=[item for item in items if item.path in others])
    items[:] = [item for item in items if item.path not in others]
