"""`tools/count_work.py` counts real calls, and its counts repeat."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

TOOL = Path(__file__).parents[2] / "tools/count_work.py"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.integration,
    pytest.mark.skipif(sys.platform != "linux", reason="the tool needs epoll"),
]


def count_put() -> dict:
    command = [sys.executable, TOOL, "put", "--json"]
    return json.loads(subprocess.check_output(command, timeout=120))["put"]


def test_two_counts_of_a_put_agree() -> None:
    first, second = count_put(), count_put()
    assert (first["client"]["messages"], first["nodes"]["messages"]) == (1, 5)
    assert first["nodes"]["packages"]["dynamo.storage"] > 0
    for side in ("client", "nodes"):
        assert first[side]["system calls"] >= 2
        assert first[side]["bytecodes"] == pytest.approx(second[side]["bytecodes"], rel=0.01)
