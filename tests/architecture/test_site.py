"""`make docs` turns pages that are written for the repository into a self-contained site."""

import re
import shutil
from pathlib import Path
from runpy import run_path

import pytest
import yaml

ROOT = Path(__file__).parents[2]
build = run_path(str(ROOT / "tools/build_site.py"))["build"]

pytestmark = [pytest.mark.slow, pytest.mark.integration]

PICTURE = '<svg xmlns="http://www.w3.org/2000/svg"/>\n'
CONTENTS = """# Contents

| Part | Pages |
|---|---|
| Start | [Home](../README.md), [contents](contents.md) |
| Tune | [Tuning](guide/tuning.md), [messages](../kv.proto) |
| Build | [Page](guide/page.md), [tuning again](guide/tuning.md) |
| Shop | [Shop](shop/README.md) |
"""


def write_repository(root: Path, link: str) -> Path:
    (root / "docs/guide").mkdir(parents=True)
    (root / "docs/shop").mkdir()
    (root / "docs/contents.md").write_text(CONTENTS)
    (root / "docs/shop/README.md").write_text("# Shop\n\n[Orders](orders.md), [API](api.md)\n")
    for name in ("guide/tuning", "guide/unlisted", "shop/api", "shop/orders"):
        (root / f"docs/{name}.md").write_text(f"# {name}\n")
    (root / "docs/guide/ring.svg").write_text(PICTURE)
    shutil.copy(ROOT / "docs/site.yml", root / "docs")
    (root / "kv.proto").write_text("message Put {}\n")
    (root / "README.md").write_text(f"# Home\n\n[Start]({link})\n")
    (root / "docs/guide/page.md").write_text(
        "# Page\n\n## Expiry (TTL)\n\n[Messages](../../kv.proto)\n\n![The ring](ring.svg)\n\n"
        "| Type |\n|---|\n| `int \\| None` |\n"
    )
    return root


def test_the_site_has_linked_sources_and_loads_nothing_from_other_hosts(tmp_path: Path) -> None:
    root = write_repository(tmp_path / "repository", "docs/guide/page.md#expiry-ttl")
    assert build(root, tmp_path / "out") == 0
    site = tmp_path / "out/site"
    page = (site / "guide/page/index.html").read_text()
    assert "<code>int | None</code>" in page
    assert 'href="../../source/kv.proto/"' in page
    assert "Put" in (site / "source/kv.proto/index.html").read_text()
    assert "Expiry (TTL)" in (site / "search.json").read_text()
    assert not re.findall(r'<(?:link|script|img)[^>]*(?:href|src)="(?:https?:)?//', page)
    assert 'src="../ring.svg"' in page
    assert (site / "guide/ring.svg").read_text() == PICTURE


def test_the_navigation_follows_the_contents_and_omits_no_page(tmp_path: Path) -> None:
    root = write_repository(tmp_path / "repository", "docs/contents.md")
    assert build(root, tmp_path / "out") == 0
    assert yaml.safe_load((tmp_path / "out/mkdocs.yml").read_text())["nav"] == [
        {"Start": ["README.md", "contents.md"]},
        {"Tune": ["guide/tuning.md"]},
        {"Build": ["guide/page.md", "guide/unlisted.md"]},
        {"Shop": ["shop/README.md", "shop/orders.md", "shop/api.md"]},
    ]


def test_the_site_has_a_command_reference_that_the_repository_lacks(tmp_path: Path) -> None:
    root = write_repository(tmp_path / "repository", "docs/contents.md")
    (root / "docs/reference").mkdir()
    (root / "docs/reference/cli.md").write_text("# CLI\n")
    commands = run_path(str(ROOT / "tools/render_commands.py"))["render"]()
    assert build(root, tmp_path / "out", commands) == 0
    assert "--can-stop" in (tmp_path / "out/site/reference/commands/index.html").read_text()
    assert "reference/commands.md" in (tmp_path / "out/mkdocs.yml").read_text()
    assert not (root / "docs/reference/commands.md").exists()


@pytest.mark.parametrize(
    ("link", "message"),
    [
        ("docs/guide/page.md#expiry", "anchor does not exist"),
        ("docs/guide/other.md", "broken link"),
        ("other.py", "broken link"),
    ],
)
def test_a_broken_link_fails_the_build(
    link: str, message: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert build(write_repository(tmp_path / "repository", link), tmp_path / "out") != 0
    assert message in "".join(capfd.readouterr())
