"""Describes the hardware, software and system load behind a measurement."""

import fnmatch
import os
import platform
import shutil
import subprocess
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path


def machine_facts() -> dict[str, object]:
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return {
        "date": datetime.now(UTC).isoformat(timespec="seconds"),
        "processor": _processor(),
        "cores": cores,
        "kernel": platform.release(),
        "python": platform.python_version(),
        "version": version("dynamo-kv"),
        "commit": _commit(),
        "uptime_s": round(time.monotonic()),
        "load_average": load_average(),
    }


def describe_machine(facts: Mapping[str, object]) -> str:
    """Return the sentence that states a published result's machine and commit."""
    commit = f", commit {facts['commit']}" if facts.get("commit") else ""
    return (
        f"Measured on {facts['cores']} cores ({facts['processor']}), "
        f"Python {facts['python']}{commit}."
    )


def load_average() -> list[float]:
    return [round(load, 2) for load in os.getloadavg()]


def _processor() -> str:
    with suppress(OSError):
        for line in Path("/proc/cpuinfo").read_text().splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.machine()


def _commit() -> str | None:
    """Return the commit of this checkout or compiled build, or None.

    An installed package may sit inside an unrelated repository, so git must track these files.
    Changed Markdown does not make a checkout dirty, because some benchmarks rewrite a page.
    """
    file = Path(__file__).parent
    if (built := file.with_name("commit")).exists():
        return built.read_text().strip() or None

    def git(*arguments: str) -> str:
        command = ("git", "-C", str(file.parent), *arguments)
        return subprocess.run(command, capture_output=True, text=True).stdout.strip()

    if shutil.which("git") is None or not git("ls-files", file.name):
        return None
    changes = git("status", "--porcelain", "--untracked-files=no", ":/", ":(top,exclude)*.md")
    return git("describe", "--always", "--exclude=*") + ("-dirty" if changes else "")


def count_disk_bytes(directory: Path, pattern: str = "*") -> int:
    """Return the allocated size of the matching files under a directory. They may come and go."""
    blocks = 0
    for folder, _, names in os.walk(directory):
        for name in fnmatch.filter(names, pattern):
            with suppress(FileNotFoundError):
                blocks += Path(folder, name).stat().st_blocks
    return blocks * 512
