"""Links, anchors and source paths in the manual, and citations in the code, all resolve."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
SOURCE_FOLDERS = ("dynamo", "node", "client", "bench", "services", "tests", "protos")
DESIGN = ROOT / "docs/internals/design"
TEXT_SUFFIXES = {"", ".md", ".proto", ".py", ".sh", ".toml", ".yaml", ".yml"}
CITATION = re.compile(r"(?<![\w/])((?:docs|design)/[\w/-]+\.md)(?:#([\w-]+))?")
NUMBERED_DECISION = re.compile(r"[Dd]ecisions?[\s#/-]+\d{3}\b")


def read_anchors(page):
    headings = re.findall(r"(?m)^#+ (.*)$", page.read_text())
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.fixture(scope="module")
def source_paths():
    return [str(path) for folder in SOURCE_FOLDERS for path in (ROOT / folder).rglob("*.py")]


@pytest.fixture(scope="module")
def texts():
    paths = list(ROOT.glob("*"))
    for folder in (*SOURCE_FOLDERS, "tools", "deploy", "docs", ".ci"):
        paths += (ROOT / folder).rglob("*")
    return {
        path.relative_to(ROOT): path.read_text("utf-8", errors="replace")
        for path in paths
        if path.suffix in TEXT_SUFFIXES and path.is_file() and "node_modules" not in path.parts
    }


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_references_resolve(page, source_paths):
    text, broken = page.read_text(), []
    for path, anchor in re.findall(r"\]\(([\w./-]*)(?:#([\w-]+))?\)", text):
        target = page.parent / path if path else page
        if not target.exists() or (anchor and anchor not in read_anchors(target)):
            broken.append(f"{path}#{anchor}")
    for path in re.findall(r"`([\w/]+\.py)`", text):
        if not (ROOT / path).exists() and not any(p.endswith(f"/{path}") for p in source_paths):
            broken.append(path)
    assert not broken


def test_every_control_cites_a_test_that_exists():
    rows = re.findall(r"(?m)^\| [A-Z]+\d.*$", (ROOT / "docs/internals/controls.md").read_text())
    files = {path.name: path for path in (ROOT / "tests").rglob("test_*.py")}
    assert rows
    for row in rows:
        cited = re.findall(r"`(\w+\.py)::(\w+)`", row)
        assert cited, row
        for file, test in cited:
            assert f"def {test}(" in files[file].read_text(), row


def test_the_shop_guide_links_every_page():
    entry = (ROOT / "docs/shop/README.md").read_text()
    pages = [page.name for page in (ROOT / "docs/shop").glob("[a-z]*.md")]
    assert pages
    assert not [name for name in pages if f"({name})" not in entry]


def test_the_shop_guide_lists_every_table():
    code = "".join(path.read_text() for path in (ROOT / "services/dynamo_shop").rglob("*.py"))
    rows = re.findall(r"(?m)^\|[^|]*", (ROOT / "docs/shop/tables.md").read_text())
    listed = re.findall(r"`(shop_\w+)`", "".join(rows))
    assert sorted(listed) == sorted(re.findall(r'TableSpec\(\s*"(\w+)"', code))


def test_every_design_page_is_in_the_index():
    index = (DESIGN / "README.md").read_text()
    pages = [page.name for page in DESIGN.glob("[a-z]*.md")]
    assert pages
    assert not [name for name in pages if f"({name})" not in index]


@pytest.mark.slow
def test_the_code_cites_pages_and_headings_that_exist(texts):
    citations = [
        (source, path, anchor)
        for source, text in texts.items()
        if source.suffix != ".md" and source.name != "test_site.py"  # which invents its pages
        for path, anchor in CITATION.findall(text)
    ]
    assert citations
    broken = []
    for source, path, anchor in citations:
        page = (ROOT if path.startswith("docs/") else DESIGN.parent) / path
        if not page.exists() or (anchor and anchor not in read_anchors(page)):
            broken.append(f"{source}: {path}#{anchor}")
    assert not broken


@pytest.mark.slow
def test_nothing_cites_a_decision_by_number(texts):
    citing = [str(path) for path, text in texts.items() if NUMBERED_DECISION.search(text)]
    assert not citing, "cite a heading instead, such as design/repair.md#tombstone-gc"
