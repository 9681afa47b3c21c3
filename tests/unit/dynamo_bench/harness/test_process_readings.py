"""The bench reads the memory and the state of other processes."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import psutil
import pytest
from processes.cluster_process import until

from dynamo.limits import MIB
from dynamo_bench.harness import memory
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.images import take_image

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's memory figures")

HOLD_MEMORY = "held = b'x' * (40 << 20); print(flush=True); input()"
READERS = (
    memory.read_anonymous_bytes,
    memory.read_peak_bytes,
    memory.read_proportional_bytes,
    memory.read_resident_bytes,
)


@pytest.mark.parametrize("read", READERS)
def test_memory_is_read_until_the_process_is_gone(read: Callable[[int], int]) -> None:
    command = sys.executable, "-I", "-S", "-c", HOLD_MEMORY
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        assert 40 * MIB < read(child.pid) < 80 * MIB
        child.kill()
    with pytest.raises(CannotMeasure):
        read(child.pid)


async def test_a_zombie_does_not_count_as_a_process_without_memory() -> None:
    with subprocess.Popen(["true"]) as child:  # noqa: ASYNC220
        await until(lambda: psutil.Process(child.pid).status() == psutil.STATUS_ZOMBIE, "it exits")
        with pytest.raises(CannotMeasure):
            memory.read_anonymous_bytes(child.pid)


async def test_a_process_continues_after_its_image_is_taken(tmp_path: Path) -> None:
    (directory := tmp_path / "n1").mkdir()
    (directory / "file").write_text("data")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:  # noqa: ASYNC220
        await take_image([child.pid], directory, tmp_path / "image")
    assert (child.returncode, (tmp_path / "image" / "file").read_text()) == (0, "data")
