"""The manual stays short, and users' pages describe today's product."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def list_pages(*folders):
    return sorted(page for folder in folders for page in (ROOT / "docs" / folder).glob("*.md"))


MANUAL = list_pages("", "guide", "operate", "extensions")
USERS_PAGES = [ROOT / "README.md", *MANUAL, *list_pages("reference", "shop")]
DECISION_OR_HASH = r"[Dd]ecisions?[ /]\d{3}|\b(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{7}\b"
OLD_RELEASE = r"(?<![\d.])0\.[1-6]\.0(?![\d.]\d)|[Pp]rotocol (?:9|1[0-4])\b"

TOTAL_WORDS_MAX = 212_000


def list_markdown():
    """Return the paths of the committed pages; without git, those that no tool has created."""
    if (ROOT / ".git").exists() and shutil.which("git"):
        listed = subprocess.run(
            ["git", "ls-files", "*.md"], cwd=ROOT, capture_output=True, text=True, check=False
        )
        if listed.stdout:
            return [path for path in listed.stdout.splitlines() if (ROOT / path).exists()]
    paths = []
    for folder, folders, files in os.walk(ROOT):
        folders[:] = [
            name for name in folders if not re.fullmatch(r"\..*|venv|build|dist|node_modules", name)
        ]
        paths += [Path(folder, name).relative_to(ROOT) for name in files if name.endswith(".md")]
    return [path.as_posix() for path in paths]


def test_the_manual_is_within_its_budget():
    words = sum(len((ROOT / path).read_text("utf-8").split()) for path in list_markdown())
    assert 0 < words <= TOTAL_WORDS_MAX


@pytest.mark.parametrize("page", USERS_PAGES, ids=lambda page: f"{page.parent.name}/{page.name}")
def test_a_users_page_cites_no_decision_commit_or_old_release(page):
    prose = re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())
    assert not re.findall(DECISION_OR_HASH, prose)
    assert page.name == "upgrade.md" or not re.findall(OLD_RELEASE, prose)
