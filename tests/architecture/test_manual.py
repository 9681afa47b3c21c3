"""The manual stays short, and users' pages describe today's product."""

import os
import re
import shutil
import subprocess
from collections import Counter
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def list_pages(*folders):
    return sorted(page for folder in folders for page in (ROOT / "docs" / folder).glob("*.md"))


MANUAL = list_pages("", "guide", "operate", "extensions")
USERS_PAGES = [ROOT / "README.md", *MANUAL, *list_pages("reference", "shop")]
DECISION_OR_HASH = r"[Dd]ecisions?[ /]\d{3}|\b(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{7}\b"
OLD_RELEASE = r"(?<![\d.])0\.[1-6]\.0(?![\d.]\d)|[Pp]rotocol (?:9|1[0-4])\b"

# A page counts towards the first part whose pattern matches the start of its path.
PARTS = {
    "architecture": (2_000, r"ARCHITECTURE"),
    "contributing": (1_500, r"CONTRIBUTING"),
    "changelog": (7_500, r"CHANGELOG"),
    "manual": (26_300, r"README|docs/(guide/|operate/|extensions/|[^/]+$)"),
    "generated reference": (34_000, r"docs/reference/(python|limits|metrics|configuration)\.md"),
    "written reference": (58_000, r"docs/reference/"),
    "shop manual": (20_200, r"docs/shop/"),
    "design": (40_000, r"docs/internals/design/"),
    "other contributors' pages": (23_500, r""),
}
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


def test_every_part_is_within_its_budget():
    words = Counter()
    for path in list_markdown():
        part = next(part for part, (_, pattern) in PARTS.items() if re.match(pattern, path))
        words[part] += len((ROOT / path).read_text("utf-8").split())
    assert not {part: words[part] for part in PARTS if not 0 < words[part] <= PARTS[part][0]}
    assert words.total() <= TOTAL_WORDS_MAX


@pytest.mark.parametrize("page", USERS_PAGES, ids=lambda page: f"{page.parent.name}/{page.name}")
def test_a_users_page_cites_no_decision_commit_or_old_release(page):
    prose = re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())
    assert not re.findall(DECISION_OR_HASH, prose)
    assert page.name == "upgrade.md" or not re.findall(OLD_RELEASE, prose)
