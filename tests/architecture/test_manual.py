"""Users' pages describe today's product."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


def list_pages(*folders):
    return sorted(page for folder in folders for page in (ROOT / "docs" / folder).glob("*.md"))


MANUAL = list_pages("", "guide", "operate", "extensions")
USERS_PAGES = [ROOT / "README.md", *MANUAL, *list_pages("reference", "shop")]
DECISION_OR_HASH = r"[Dd]ecisions?[ /]\d{3}|\b(?=[a-f]*\d)(?=\d*[a-f])[0-9a-f]{7}\b"
OLD_RELEASE = r"(?<![\d.])0\.[1-6]\.0(?![\d.]\d)|[Pp]rotocol (?:9|1[0-4])\b"


@pytest.mark.parametrize("page", USERS_PAGES, ids=lambda page: f"{page.parent.name}/{page.name}")
def test_a_users_page_cites_no_decision_commit_or_old_release(page):
    prose = re.sub(r"(?ms)^ *```.*?^ *```", "", page.read_text())
    assert not re.findall(DECISION_OR_HASH, prose)
    assert page.name == "upgrade.md" or not re.findall(OLD_RELEASE, prose)
