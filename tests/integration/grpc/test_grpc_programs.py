"""The Go and Node.js examples, and the benchmark's Go load generator."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo_bench.harness.cluster import CannotMeasure, Cluster
from dynamo_bench.performance.suites.grpc.comparison import (
    CASES,
    Plan,
    compare,
    list_grpc_addresses,
)
from dynamo_bench.performance.suites.grpc.load_program import build_program, run_load

ROOT = Path(__file__).parents[3]
PIPELINED = "failed: FAILURE_CODE_UNKNOWN_TABLE\nwrote 1000 items, found 1000\n"
OUTPUTS = {"go transactions": "bob has 30\nalice has 70\nthe log has 4 changes\n"}
COMMANDS = {
    "go transactions": "go generate && go run ./transactions",
    "go": "go generate && go run .",
    "node": "npm install --silent --ignore-scripts --no-audit && node pipeline.mjs",
}

pytestmark = [pytest.mark.slow, pytest.mark.integration, pytest.mark.long, pytest.mark.external]


def require(*programs: str) -> None:
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not on PATH")


@pytest.mark.parametrize("name", COMMANDS)
async def test_example(name: str, tmp_path: Path) -> None:
    language = name.split()[0]
    require(language)
    example = Path("docs/examples") / language
    shutil.copytree(ROOT / example, tmp_path / example)
    (tmp_path / "protos").symlink_to(ROOT / "protos")
    async with Cluster(tmp_path) as cluster:
        done = await asyncio.to_thread(
            subprocess.run,
            ["sh", "-c", f"{COMMANDS[name]} {list_grpc_addresses(cluster)[0]}"],
            cwd=tmp_path / example,
            env={**os.environ, "PROTOC": f"{sys.executable} -m grpc_tools.protoc"},
            capture_output=True,
            text=True,
            timeout=600,
        )
    assert done.returncode == 0, done.stderr
    assert done.stdout == OUTPUTS.get(name, PIPELINED)


async def test_the_load_generator_does_not_count_misses(tmp_path: Path) -> None:
    require("go")
    async with Cluster(tmp_path) as cluster:
        program, addresses = build_program(), list_grpc_addresses(cluster)
        for depth in (0, 1):
            with pytest.raises(CannotMeasure, match="expected 1024"):
                await run_load(
                    program, addresses, "dynamo get", in_flight=3, seconds=0, depth=depth
                )


async def test_the_benchmark_measures_every_case(tmp_path: Path) -> None:
    require("go", "etcd")
    rows = await compare(Plan(rounds=1, seconds=0.1, value_bytes=64), tmp_path, print)
    assert [row.case for row in rows if row.ratio > 0] == list(CASES)
