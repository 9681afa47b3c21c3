"""The commit that a measurement reports."""

import subprocess
from pathlib import Path

import pytest

from dynamo_bench.harness import machine


def test_changed_code_makes_the_commit_dirty_but_a_rewritten_page_does_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    module, page, code = (
        tmp_path / each for each in ("bench/harness/m.py", "docs/start.md", "a.py")
    )
    for file in module, page, code:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for arguments in ["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "first"]:
        subprocess.run([*git, *arguments], check=True, capture_output=True)
    monkeypatch.setattr(machine, "__file__", str(module))
    commit = machine.machine_facts()["commit"]
    page.write_text("new figures")
    assert machine.machine_facts()["commit"] == commit
    code.write_text("changed = True")
    assert machine.machine_facts()["commit"] == f"{commit}-dirty"
