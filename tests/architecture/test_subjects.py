"""Tests are filed by subject, and `--subject` selects them at every level."""

import subprocess
import sys

import pytest
from plugins.subjects import SUBJECTS, TESTS, has_subject

LEVELS = ("integration", "simulation")


def list_entries(folder):
    """Return the names of the folder's test files, and of its subfolders that have any."""
    return {file.relative_to(folder).parts[0] for file in folder.rglob("test_*.py")}


def collect(*arguments):
    command = sys.executable, "-m", "pytest", "--collect-only", "-qq", *arguments
    return subprocess.run(command, cwd=TESTS.parent, capture_output=True, text=True, timeout=300)


def list_collected(*arguments):
    result = collect(*arguments)
    assert result.returncode == pytest.ExitCode.OK, result.stdout + result.stderr
    return {line.partition(":")[0] for line in result.stdout.splitlines() if line}


@pytest.mark.parametrize("level", LEVELS)
def test_every_file_is_in_a_subject_folder(level):
    assert not list_entries(TESTS / level) - SUBJECTS.keys(), (
        "see tests/support/plugins/subjects.py"
    )


def test_every_subject_has_a_folder():
    assert not set(SUBJECTS).difference(*(list_entries(TESTS / level) for level in LEVELS))


def test_the_clients_tests_mirror_its_packages():
    """`api` tests the top-level modules, and `integrations` their use in frameworks."""
    packages = {each.parent.name for each in TESTS.parent.glob("client/*/*/__init__.py")}
    assert list_entries(TESTS / "unit/dynamo_client") - packages == {"api", "integrations"}


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("integration/backups/test_process_pool.py", {"backups"}),
        ("simulation/regions/test_region_backups.py", {"regions", "backups"}),
        ("properties/test_ring_change_properties.py", {"membership"}),
        ("unit/dynamo/test_keyring.py", {"security"}),
        ("unit/dynamo_client/api/test_locks.py", {"client"}),
    ],
)
def test_folders_and_keywords_give_the_subjects(path, expected):
    assert {subject for subject in SUBJECTS if has_subject(TESTS / path, subject)} == expected


@pytest.mark.slow
def test_a_subject_is_collected_from_every_level():
    files = list_collected("--subject", "streams", "-m", "not long")
    assert {file.split("/")[1] for file in files} >= {"unit", "properties", *LEVELS}
    assert all(has_subject(TESTS.parent / file, "streams") for file in files)


@pytest.mark.slow
def test_subjects_add_up_and_also_filter_named_files():
    files = [f"tests/unit/dynamo/test_{name}.py" for name in ("config", "keyring", "errors")]
    assert list_collected("--subject", "node", "--subject", "security", *files) == {*files[:2]}


@pytest.mark.slow
def test_an_unknown_subject_is_refused_with_the_known_ones():
    result = collect("--subject", "docs")  # also a directory, as `client` and `node` are
    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert all(name in result.stderr for name in ("docs", *SUBJECTS))
