"""A running node never imports a module of a release that was installed after its start."""

import sys
from importlib import import_module

import pytest

from dynamo_node.api.http.late_imports import LateImporter


@pytest.fixture
def folder(tmp_path, monkeypatch):
    for name in ("early_part", "late_part", "late_helper"):
        (tmp_path / f"{name}.py").write_text("RELEASE = 1\n")
    (tmp_path / "page.html").write_text("<p>")
    monkeypatch.syspath_prepend(tmp_path)
    import_module("early_part")
    yield tmp_path
    for name in ("early_part", "late_part"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize("name", ["late_part.py", "late_helper.py", "page.html"])
@pytest.mark.parametrize("is_removed", [False, True])
def test_an_import_after_an_upgrade_is_refused(folder, name, is_removed):
    importer = LateImporter([str(folder)])
    (folder / name).unlink()
    if not is_removed:
        (folder / name).write_text("RELEASE = 10\n")
    with pytest.raises(ImportError, match=f"{name} has changed.*restart"):
        importer.load("late_part")
    assert "late_part" not in sys.modules


def test_modules_that_are_loaded_already_may_change(folder):
    importer = LateImporter([str(folder)])
    (folder / "early_part.py").write_text("RELEASE = 10\n")
    importer.load("late_part")
    (folder / "late_helper.py").write_text("RELEASE = 10\n")
    importer.load("late_part")
    assert sys.modules["late_part"].RELEASE == 1
