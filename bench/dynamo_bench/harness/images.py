"""Copies a running node's directory, as a snapshot of its volume does."""

import asyncio
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from dynamo_bench.harness.cluster import STOP_TIMEOUT_S, CannotMeasure

_FROZEN_STATES = (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE)


async def take_image(pids: Sequence[int], directory: Path, image: Path) -> None:
    """Replace `image` with a copy that is made while the processes are frozen.

    Raises CannotMeasure.
    """
    shutil.rmtree(image, ignore_errors=True)
    with ExitStack() as frozen:
        for pid in pids:
            _signal(pid, signal.SIGSTOP)
            frozen.callback(_signal, pid, signal.SIGCONT)
        deadline_s = time.monotonic() + STOP_TIMEOUT_S
        while not all(map(_is_frozen, pids)):
            if time.monotonic() > deadline_s:
                raise CannotMeasure(f"the node in {directory} did not stop; its disk may hang")
            await asyncio.sleep(0.005)
        command = "cp", "-a", "--sparse=always", str(directory), str(image)
        copy = await asyncio.to_thread(
            subprocess.run, command, capture_output=True, encoding="utf-8"
        )
    if copy.returncode:
        raise CannotMeasure(f"cannot copy {directory}: {copy.stderr.strip()}")


def _signal(pid: int, number: signal.Signals) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def _is_frozen(pid: int) -> bool:
    """A thread stops only after its current system call, which may be a write."""
    with suppress(psutil.NoSuchProcess):
        for thread in psutil.Process(pid).threads():
            with suppress(psutil.NoSuchProcess):
                if psutil.Process(thread.id).status() not in _FROZEN_STATES:
                    return False
    return True
