"""Marks the tests that replace a part of the core, which only works in plain Python."""

import pytest

from dynamo.util.build import BUILD

patches_core = pytest.mark.skipif(BUILD == "compiled", reason="compiled modules cannot be patched")
