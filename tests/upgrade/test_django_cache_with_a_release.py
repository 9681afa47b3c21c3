"""Django workers of the last release and of this one share a cache. This needs the git history."""

import asyncio
import sys
from pathlib import Path

import django_worker
import pytest
from plugins.stages import RELEASE
from processes.cluster_process import SMALL_NODE, ClusterProcess, run

from dynamo_bench.harness.releases import build_python_command, extract_release
from dynamo_client import connect

pytestmark = [pytest.mark.integration, pytest.mark.long]


@pytest.mark.parametrize("nodes", ["current", "released"])
async def test_each_reads_and_increments_what_the_other_wrote(tmp_path: Path, nodes: str) -> None:
    old = build_python_command(extract_release(RELEASE, tmp_path, Path(__file__).parents[2]))
    workers = {"old1": old, "new1": (sys.executable,), "old2": old, "new2": (sys.executable,)}
    command = SMALL_NODE if nodes == "current" else (*old, "-m", "dynamo_node")
    async with ClusterProcess(tmp_path / "data", 1, command=command) as cluster:
        url = f"dynamo://{cluster.seeds}?timeout_ms=30000&connect_timeout_ms=30000"
        programs = await asyncio.gather(
            *(
                run(*python, django_worker.__file__, url, name, *workers, seconds=120)
                for name, python in workers.items()
            )
        )
        assert not [program.all_output() for program in programs if program.status]
        counts = sorted(int(count) for program in programs for count in program.out[0].split())
        assert counts == list(range(1, len(workers) * django_worker.INCREMENTS + 1))
        async with connect(url) as db:
            assert await db.mapping("django_cache").expires_at(":1:hits")
