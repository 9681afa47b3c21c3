"""Released module paths resolve to the same objects as their replacements."""

import subprocess
import sys
from importlib import import_module
from pkgutil import walk_packages

import pytest

from dynamo.aliases import MOVED_MODULES, MOVED_PACKAGES


@pytest.mark.parametrize(("old", "new"), MOVED_MODULES.items())
def test_old_path_has_the_same_objects(old, new):
    alias, target = import_module(old), import_module(new)
    assert alias.__all__
    assert all(getattr(alias, name) is getattr(target, name) for name in alias.__all__)


@pytest.mark.slow
@pytest.mark.parametrize("package", ["dynamo.", "dynamo_client.", "dynamo_node."])
def test_old_path_works_as_the_first_import(package):
    module = next(name for name in MOVED_MODULES if name.startswith(package))
    assert subprocess.run([sys.executable, "-c", f"import {module}"]).returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), MOVED_PACKAGES.items())
def test_a_moved_package_has_all_its_modules(old, new):
    inner = [each.name for each in walk_packages(import_module(new).__path__, f"{new}.")]
    for path in (new, *inner):
        alias, target = import_module(old + path.removeprefix(new)), import_module(path)
        public = [name for name, value in vars(target).items() if callable(value)]
        public = [name for name in public if name != "__annotate__"]  # each module has its own
        assert all(getattr(alias, name) is getattr(target, name) for name in public)
    with pytest.raises(ModuleNotFoundError):
        import_module(f"{old}.absent")


def test_a_name_that_left_its_module_keeps_its_old_path(tmp_path):
    released = import_module("dynamo.wire.in_process")
    assert isinstance(released.load_shared_store(tmp_path), released.InProcessNode)
