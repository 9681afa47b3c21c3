"""Modules under tests/ need unique names, because pytest imports them at the top level."""

from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


def find_import_root(path: Path) -> Path:
    """Return the outermost package that contains the file, or the file itself."""
    while (path.parent / "__init__.py").exists():
        path = path.parent
    return path


def test_top_level_module_names_are_unique() -> None:
    roots = {find_import_root(path) for path in ROOT.rglob("*.py") if path.name != "conftest.py"}
    names = Counter(root.stem for root in roots)
    assert not [name for name, count in names.items() if count > 1]
