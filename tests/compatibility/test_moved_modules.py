"""Released module paths resolve to the same objects as their replacements."""

import subprocess
import sys
from importlib import import_module

import pytest

from dynamo.aliases import MOVED_MODULES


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
