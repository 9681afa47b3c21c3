"""The stages divide the tests, rotation keeps every function, and a run ends with its report."""

import os
import re
import subprocess
import sys
from itertools import combinations
from pathlib import Path
from types import SimpleNamespace

import pytest
from plugins import stages

MARKS = ("slow", "integration", "long", "exclusive", "external")
SAMPLE = """
import time
import pytest

def spin(seconds):
    until = time.process_time() + seconds
    while time.process_time() < until: pass

@pytest.fixture(scope="module")
def shared():
    spin(0.3)
    yield
    spin(0.3)

@pytest.mark.parametrize("n", range(9))
def test_cheap(n): ...

@pytest.mark.rotating(2)
@pytest.mark.parametrize("n", range(9))
def test_costly(n): ...

@pytest.mark.parametrize("n", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 9))])
def test_seeds(n): ...

@pytest.mark.rotating(by="release")
@pytest.mark.parametrize("release", "abc")
@pytest.mark.parametrize("n", range(2))
def test_data(release, n): ...

def test_spinning(): spin(0.3)

@pytest.mark.parametrize("n", ["a b"])
def test_failing(n, shared): assert False
"""
QUICK_AND_LONG = """
import pytest

@pytest.mark.rotating
@pytest.mark.parametrize("n", range(3))
def test_quick(n): ...

@pytest.mark.long
def test_lengthy(): ...
"""
SETTINGS = """
[pytest]
testpaths = tests
pythonpath = tests/support
addopts = -p plugins.rotation -p plugins.stages -p plugins.subjects
markers = long
"""


@pytest.fixture
def project(tmp_path):
    """A tree with this project's plugins, a module for each short stage, and one for neither."""
    modules = "guarantees/test_virtual.py", "unit/dynamo/test_real.py", "unit/test_shop.py"
    names = "__init__", "rotation", "stages", "subjects"
    plugins = [f"tests/support/plugins/{name}.py" for name in names]
    files = {
        "pytest.ini": SETTINGS,
        **dict.fromkeys([*stages.SAMPLES, *stages.OPERATIONS], ""),
        **{f"tests/{path}": QUICK_AND_LONG for path in modules},
        **{path: (stages.ROOT / path).read_text() for path in ("Makefile", *plugins)},
    }
    for path, text in files.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    return tmp_path


def run_sample(folder, *options):
    (folder / "test_sample.py").write_text(SAMPLE)
    plugins = "--disable-plugin-autoload", "-p", "plugins.rotation", "-p", "plugins.stage_report"
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-o", "markers=long", *plugins, *options],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(Path(stages.__file__).parents[1])},
        capture_output=True,
        text=True,
        timeout=120,
    ).stdout


def build_item(path, name, marks):
    markers = [SimpleNamespace(name=mark) for mark in marks]
    return SimpleNamespace(nodeid=f"{path}::{name}", name=name, iter_markers=lambda: markers)


def test_each_stage_imports_the_modules_of_its_tests():
    folders = *stages.VIRTUAL_FOLDERS, *stages.QUICK_FOLDERS, "tests/integration/"
    listed = *stages.SAMPLES, *stages.OPERATIONS
    found = set()
    for path in (*(f"{folder}test_a.py" for folder in folders), *listed):
        for marks in (each for size in range(4) for each in combinations(MARKS, size)):
            for name in ("test_a", f"test_short_a[{stages.RELEASE}]"):
                found.add(stage := stages.find_stage(build_item(path, name, marks)))
                assert stages.may_have_tests(stage, path), (stage, path, marks)
    assert found == {*stages.STAGES}


def test_only_test_modules_apply_the_markers_that_stages_search_for():
    helpers = [path for path in stages.ROOT.glob("tests/**/*.py") if not path.match("test_*.py")]
    pattern = re.compile(rf"mark\.({'|'.join(stages.OWN_MARKERS.values())})")
    assert {path.parent.name for path in helpers if pattern.search(path.read_text())} == {"deploy"}


def test_make_runs_every_stage():
    makefile = (stages.ROOT / "tools/make/tests.mk").read_text()
    assert f"STAGES := {' '.join(stages.STAGES[:-1])}\n" in makefile
    assert "-m external" in makefile


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "passed", "is_short"),
    [
        ("", 2, True),
        ("-p xdist -n 1", 2, True),
        ("--last-failed", 2, True),
        ("--rotation all", 6, True),
        ("--stage short-real", 3, False),
        ("tests", 12, False),
        ("tests/unit/dynamo/test_real.py", 4, False),
        ("-m long", 3, False),
        ("-k lengthy", 3, False),
        ("--subject shop", 4, False),
    ],
)
def test_pytest_runs_the_short_suite_by_default(project, arguments, passed, is_short):
    command = sys.executable, "-m", "pytest", "--disable-plugin-autoload", *arguments.split()
    done = subprocess.run(command, cwd=project, capture_output=True, text=True, timeout=120)
    assert f" {passed} passed" in done.stdout, done.stdout + done.stderr
    assert (stages.SHORT_SUITE_NOTE in done.stdout) == is_short


@pytest.mark.slow
def test_a_rotation_repeats_its_choice_and_keeps_every_function(tmp_path):
    def collect(rotation):
        lines = run_sample(tmp_path, "--collect-only", "--rotation", rotation).splitlines()
        return [line.partition("::")[2] for line in lines if "::" in line]

    chosen = collect("a")
    counts = {"cheap": 9, "costly": 2, "seeds": 2, "data": 2, "spinning": 1, "failing": 1}
    assert {name: sum(f"test_{name}" in case for case in chosen) for name in counts} == counts
    assert "test_seeds[0]" in chosen
    assert chosen == collect("a") != collect("b")
    assert len(collect("all")) == 35


@pytest.mark.slow
def test_the_report_names_costly_tests_and_repeats_failures(tmp_path):
    costs, repeats = run_sample(tmp_path).split("over their CPU budget")[1].split("to repeat")
    assert "test_spinning" in costs
    assert "test_failing" not in costs, "a shared fixture is not its cost"
    assert "-m pytest 'test_sample.py::test_failing[a b]'" in repeats
