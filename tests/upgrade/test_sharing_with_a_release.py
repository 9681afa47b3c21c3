"""The last release shares a directory with this code."""

from pathlib import Path

import pytest
from plugins.stages import RELEASE
from processes.web_server import process_group, read_log, wait_for

from dynamo_bench.harness.releases import build_python_command, extract_release
from dynamo_client import sync
from dynamo_node import Embedded

pytestmark = [pytest.mark.integration, pytest.mark.long]

PROGRAM = """
import sys
from dynamo_client import sync
from dynamo_node import Embedded
db = sync.Client(Embedded("data", shared=True), timeout_ms=60_000, connect_timeout_ms=60_000)
for _ in sys.stdin:
    print("version", db.strong("ledger").put("k", 0), flush=True)
"""


def test_a_deploy_and_its_rollback(tmp_path: Path) -> None:
    def put_from_release(version: int) -> None:
        old.stdin.write(b"\n")
        old.stdin.flush()
        wait_for(lambda: f"version {version}\n" in read_log(tmp_path))

    python = build_python_command(extract_release(RELEASE, tmp_path, Path(__file__).parents[2]))
    command, data = [*python, "-c", PROGRAM], tmp_path / "data"
    db = sync.Client(Embedded(data, shared=True), timeout_ms=60_000, connect_timeout_ms=60_000)
    with process_group(command, tmp_path) as old:
        put_from_release(1)
        assert db.strong("ledger").put("k", 0) == 2
    with process_group(command, tmp_path) as old:
        with db:
            assert db.strong("ledger").put("k", 0) == 3
            put_from_release(4)
        put_from_release(5)
