"""Build the manual as a static site in build/docs/site: `make docs`.

The pages are written to be read in the repository, so they link to files outside docs/. This
script copies them, and every file that they link to, into one folder for Zensical.

See design/clients.md#the-manuals-site.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from runpy import run_path

import yaml

ROOT = Path(__file__).resolve().parents[1]
PICTURES = (".png", ".svg")
# Code is matched only so that it is skipped.
LINK = re.compile(r"(?ms)^ *```.*?^ *```|`[^`\n]*`|\]\((?P<path>[^):#\s]+)(?=[)#])")
TABLE_ROW = re.compile(r"(?m)^\|.*")
NOT_SEARCHED = "---\nsearch: {exclude: true}\n---\n\n"


def build(root: Path, output: Path, commands: str = "") -> int:
    """Build the site of the repository `root` under `output`, and return the exit status.

    `commands` is the text of the command reference, a page that only the site has.
    """
    shutil.rmtree(output, ignore_errors=True)
    pages = [*root.glob("*.md"), *root.glob("docs/**/*.md")]
    pending, copied = list(pages), set(pages)
    while pending:
        source = pending.pop()
        for target in _list_links(source):
            if not target.exists():
                print(f"{source}: broken link to {target}", file=sys.stderr)
                return 1
            if target not in copied:
                copied.add(target)
                pending.append(target)
        destination = output / "pages" / _locate(root, source)
        destination.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix in PICTURES:
            shutil.copy(source, destination)
        else:
            destination.write_text(_render(root, source), "utf-8")
    if commands:
        page = root / "docs/reference" / "commands.md"
        (output / "pages" / _locate(root, page)).write_text(commands, "utf-8")
        pages.append(page)
    settings = yaml.safe_load((root / "docs/site.yml").read_text("utf-8"))
    config = output / "mkdocs.yml"
    config.write_text(yaml.safe_dump(settings | {"nav": _build_navigation(root, pages)}), "utf-8")
    command = [sys.executable, "-m", "zensical", "build", "--strict", "--config-file", str(config)]
    return subprocess.run(command, check=False).returncode


def _list_links(page: Path) -> list[Path]:
    return _resolve_links(page.read_text("utf-8"), page.parent) if page.suffix == ".md" else []


def _resolve_links(text: str, folder: Path) -> list[Path]:
    return [(folder / link["path"]).resolve() for link in LINK.finditer(text) if link["path"]]


def _locate(root: Path, source: Path) -> Path:
    """Return a file's path on the site."""
    path = source.relative_to(root)
    if source.suffix not in (".md", *PICTURES):
        return Path("source", f"{path}.md")
    if path.parts[0] == "docs":
        return path.relative_to("docs")
    return path if path == Path("README.md") else "internals" / path


def _render(root: Path, source: Path) -> str:
    """Return a page with its links adjusted, or a page that shows a source file or folder."""
    if source.suffix != ".md":
        if source.is_dir():
            files = (each for each in source.rglob("*.*") if each.suffix != ".pyc")
            text = "".join(sorted(f"{each.relative_to(source)}\n" for each in files))
        else:
            text = source.read_text("utf-8")
        title = f"# `{source.relative_to(root)}`"
        return f"{NOT_SEARCHED}{title}\n\n````{source.suffix[1:] or 'text'}\n{text}````\n"

    def adjust_link(link: re.Match[str]) -> str:
        if not link["path"]:
            return link[0]
        target = _locate(root, (source.parent / link["path"]).resolve())
        return "](" + os.path.relpath(target, _locate(root, source).parent)

    def unescape_pipes(row: re.Match[str]) -> str:
        # In a table's code spans, GitHub needs `\|` and Python-Markdown would show the backslash.
        return re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), row[0])

    return TABLE_ROW.sub(unescape_pipes, LINK.sub(adjust_link, source.read_text("utf-8")))


def _build_navigation(root: Path, pages: list[Path]) -> list[dict[str, list[str]]]:
    """Return one section for each row of docs/contents.md, with the pages in that row's order.

    A page that no row lists joins the last section that has a page of its folder, or else the last
    section. The shop's pages do so in the order of the shop's README.
    """
    docs = root / "docs"
    unplaced = set(pages)
    sections: dict[str, list[Path]] = {}
    for row in TABLE_ROW.findall((docs / "contents.md").read_text("utf-8")):
        if listed := [
            page for page in dict.fromkeys(_resolve_links(row, docs)) if page in unplaced
        ]:
            sections[row.split("|")[1].strip()] = [_locate(root, page) for page in listed]
            unplaced.difference_update(listed)

    section_by_folder = {path.parent: paths for paths in sections.values() for path in paths}
    last_section = [*sections.values()][-1]
    shop = docs / "shop/README.md"
    shop_order = {
        page: rank for rank, page in enumerate(_list_links(shop) if shop.exists() else [])
    }
    for page in sorted(unplaced, key=lambda page: (shop_order.get(page, sys.maxsize), page)):
        path = _locate(root, page)
        section_by_folder.get(path.parent, last_section).append(path)
    return [{title: [str(path) for path in paths]} for title, paths in sections.items()]


if __name__ == "__main__":
    render_commands = run_path(str(ROOT / "tools/render_commands.py"))["render"]
    sys.exit(build(ROOT, ROOT / "build/docs", render_commands()))
