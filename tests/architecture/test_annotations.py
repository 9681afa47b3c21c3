"""`inspect.signature`, and so `help` and `create_autospec`, evaluate a function's annotations."""

import subprocess
import sys

import pytest

PROGRAM = """
import gc, importlib, pkgutil, sys, types
for name in sys.argv[1:]:
    for each in pkgutil.walk_packages(importlib.import_module(name).__path__, name + "."):
        if not each.name.endswith("__main__"):
            importlib.import_module(each.name)
for each in gc.get_objects():
    if type(each) is types.FunctionType and str(each.__module__).startswith("dynamo"):
        try:
            each.__annotations__
        except Exception as error:
            print(f"{each.__module__}.{each.__qualname__}: {error}; quote the annotation")
"""


@pytest.mark.slow
@pytest.mark.integration
def test_every_annotation_of_the_library_evaluates():
    command = [sys.executable, "-c", PROGRAM, "dynamo", "dynamo_client", "dynamo_node"]
    assert subprocess.check_output(command, text=True) == ""
