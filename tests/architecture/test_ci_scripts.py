"""The CI scripts fail when a program is missing or a stage fails."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.integration]

ROOT = Path(__file__).parents[2]
SKIPPING_TESTS = """
import pytest

@pytest.mark.skipif(True, reason="needs helm")
def test_marked(): ...

def test_called(): pytest.skip("needs nginx")

def test_inapplicable(): pytest.skip("this engine has no checkpoints")
"""


def run(*command: str | Path, cwd: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    env = os.environ | variables
    return subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize(
    ("setting", "summary"), [("", "3 skipped"), ("1", "1 failed, 1 skipped, 1 error")]
)
def test_a_skip_fails_only_if_it_is_forbidden(tmp_path: Path, setting: str, summary: str) -> None:
    (tmp_path / "test_skipping.py").write_text(SKIPPING_TESTS)
    done = run(
        *(sys.executable, "-m", "pytest", "--disable-plugin-autoload"),
        *("-p", "plugins.forbidden_skips"),
        cwd=tmp_path,
        PYTHONPATH=str(ROOT / "tests/support"),
        FAIL_ON_SKIP=setting,
    )
    assert summary in done.stdout
    assert done.returncode == bool(setting)


def test_a_missing_program_is_named_by_its_package() -> None:
    done = run("sh", "-c", ". .ci/programs.sh; require sh no-such-program=its-package", cwd=ROOT)
    assert (done.returncode, done.stderr.split(":")[-1].split()) == (1, ["its-package"])


@pytest.mark.parametrize(("major", "status"), [(18, 1), (26, 0)])
def test_an_old_nodejs_is_refused(tmp_path: Path, major: int, status: int) -> None:
    programs = {
        "node": f'[ {major} -ge "$(echo "$2" | grep -o "< [0-9]*" | cut -c 3-)" ]',
        "npm": "",
        "micromamba": "",  # installs nothing
    }
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "XDG_CACHE_HOME": str(tmp_path)}
    done = run("sh", "-c", ". .ci/programs.sh; install_nodejs", cwd=ROOT, **variables)
    assert done.returncode == status, done.stderr


@pytest.mark.parametrize("failing", ["test-all", "sim", "nothing"])
def test_the_nightly_run_goes_on_after_a_failed_stage(tmp_path: Path, failing: str) -> None:
    make = tmp_path / "make"
    make.write_text(f'#!/bin/sh\necho "$@"\ncase "$*" in *{failing}*) exit 1;; esac\n')
    make.chmod(0o755)
    path, stages = f"{tmp_path}:{os.environ['PATH']}", ("tests", "seeds")
    done = run(ROOT / ".ci/nightly", *stages, cwd=tmp_path, PATH=path, FIRST="7", MINUTES="2")
    assert done.stdout.splitlines() == [
        "--keep-going test-all test-external",
        "sim FIRST=7 MINUTES=2",
    ]
    assert done.returncode == (failing != "nothing")


@pytest.mark.parametrize("is_interrupted", [True, False])
def test_make_run_reports_no_error_after_the_tours_ctrl_c(tmp_path: Path, is_interrupted: bool):
    node = tmp_path / "dynamo-node"  # exits as `up --no-restart` does after a node was killed
    # A real node stops long after make has taken the signal. If both coincide, make 4.3 fails.
    status = "/proc/$(cut -d ' ' -f 5 /proc/$$/stat)/status"
    interrupt = f"kill -INT 0; while grep -q '^ShdPnd:.*[2367abef]$' {status}; do :; done"
    node.write_text(f"#!/bin/sh\ntrap : INT\n{interrupt * is_interrupted}\nexit 1\n")
    node.chmod(0o755)
    make = ["make", "run", "ARGS=--no-restart", f"BIN={tmp_path}", "RUNNABLE="]
    done = run("setsid", "--wait", "env", "--default-signal=INT", *make, cwd=ROOT)
    assert ("***" in done.stderr) != is_interrupted, done.stderr


def test_make_help_lists_targets_that_exist(tmp_path: Path) -> None:
    done = run("make", "-f", ROOT / "Makefile", "help", cwd=tmp_path)
    listed = set(re.findall(r"(?m)^make (\S+)", done.stdout))
    rules = "".join(file.read_text() for file in (ROOT / "Makefile", *ROOT.glob("tools/make/*.mk")))
    assert {"run", "test"} < listed < set(re.findall(r"(?m)^([a-z-]+):", rules))


@pytest.mark.parametrize("failing", ["3.15*aarch64-manylinux", "no-platform"])
def test_every_python_and_platform_needs_wheels(tmp_path: Path, failing: str) -> None:
    uv = tmp_path / "uv"
    uv.write_text(f'#!/bin/sh\necho "$@" >&2\ncase "$*" in *{failing}*) exit 1;; esac\n')
    uv.chmod(0o755)
    (tmp_path / "pip").touch()
    done = run("make", "check-wheels", f"BIN={tmp_path}", "PIP_INSTALL=true", cwd=ROOT)
    resolved = re.findall(r"version 3\.(\d+) --python-platform (\w+-[a-z]+)", done.stderr)
    built = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["cibuildwheel"]["build"]
    assert set(resolved) == {
        (minor, platform)
        for minor in re.findall(r"cp3(\d+)", " ".join(built))
        for platform in ("x86_64-manylinux", "aarch64-manylinux", "aarch64-apple")
    }
    assert (done.returncode == 0) == (failing == "no-platform")
