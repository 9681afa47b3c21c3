"""A supervisor's forked spares behave like new processes."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks"),
]

WORKER = """
import os, sys
is_shared = "shared" in sys.modules
import shared
from dynamo.toolkit.process.readiness import ReadinessSocket
print(os.environ["SET_LATER"], os.getsid(0) == os.getpid())
ReadinessSocket(int(sys.argv[1])).ready({"is_shared": is_shared, "drawn": shared.RANDOM.random()})
sys.exit(3)
"""
SUPERVISOR = """
import asyncio, json, os
from dynamo.toolkit.process.child import python_command
from dynamo.toolkit.process.programs import SocketProgram
from dynamo.toolkit.process.spares import fork_spares

async def run(name):
    program = SocketProgram(name, lambda fd: python_command("worker", str(fd)))
    with program.start(lambda line: None) as (child, readiness):
        print(json.dumps(await readiness | {"end": [await child.wait(), child.output_tail()]}))

with fork_spares({"a": ["nested"], "b": [], "unused": []}, ["shared"]):
    os.environ["SET_LATER"] = "seen"
    for name in "aba":
        asyncio.run(run(name))
"""


def test_first_start_is_shared_and_a_restart_is_new(tmp_path: Path) -> None:
    (tmp_path / "worker.py").write_text(WORKER)
    (tmp_path / "shared.py").write_text("import random\nRANDOM = random.Random()")
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}
    # A spare that outlived the supervisor would keep the output open until the timeout.
    output = subprocess.check_output(
        [sys.executable, "-c", SUPERVISOR], env=environment, timeout=60
    )
    runs = [json.loads(line) for line in output.splitlines()]
    assert [each["is_shared"] for each in runs] == [True, True, False]
    assert len({each["drawn"] for each in runs}) == 3
    assert [each["end"] for each in runs] == [[3, "seen True"]] * 3
