"""The client and the CLI in an interpreter without the POSIX-only names. This imitates Windows."""

import subprocess
import sys
from pathlib import Path

import pytest

from dynamo_node import ThreadedCluster

PROGRAM = """
import asyncio, importlib, os, pkgutil, select, selectors, signal, socket, ssl, sys, time, uuid
import concurrent.futures.process, ctypes, urllib.request, zoneinfo
import pytest, rich.console, typer, typer.rich_utils  # they would call the real Windows API
asyncio.new_event_loop().close()  # asyncio chooses its platform's loop at the first use

for name in "fcntl resource pwd grp termios uvloop".split():
    sys.modules[name] = None
sys.modules["msvcrt"] = type(sys)("msvcrt")
selectors.DefaultSelector = selectors.SelectSelector
del asyncio.SelectorEventLoop.add_signal_handler
for module, names in {
    signal: "SIGHUP SIGKILL SIGPIPE SIGQUIT SIGUSR1 SIGALRM SIGSTOP pthread_sigmask",
    os: "fork register_at_fork getuid geteuid chown fchmod pread pwrite fdatasync O_DIRECTORY "
    "O_NONBLOCK O_NOFOLLOW O_CLOEXEC sched_getaffinity sysconf statvfs killpg",
    select: "epoll poll PIPE_BUF",
    socket: "MSG_DONTWAIT SO_REUSEPORT TCP_USER_TIMEOUT",
    time: "clock_gettime CLOCK_MONOTONIC CLOCK_BOOTTIME",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.platform, os.process_cpu_count = "win32", os.cpu_count

import dynamo_client.sync, dynamo_pytest
from dynamo import entrypoints

for found in pkgutil.walk_packages(dynamo_client.__path__, "dynamo_client."):
    if not ("django" in found.name or found.name.endswith("__main__")):
        importlib.import_module(found.name)
os.environ["DYNAMO_SEEDS"] = seeds = sys.argv[1]
with dynamo_client.sync.connect(seeds, timeout_ms=20_000) as db:
    db.create_table("notes", conflict_rule="lww")
    db.table("notes").put("k", "stored note")
for sys.argv[1:] in ["--help"], ["get", "notes", "k"], ["export", "notes", "notes.jsonl"]:
    with pytest.raises(SystemExit) as ended:
        entrypoints.dynamo()
    assert not ended.value.code, sys.argv
with pytest.raises(SystemExit, match="WSL"):
    entrypoints.dynamo_node()
with pytest.raises(ImportError, match="WSL"):
    from dynamo_node import Embedded
"""


@pytest.mark.integration
def test_the_client_works_and_a_node_asks_for_wsl(tmp_path: Path) -> None:
    with ThreadedCluster(1) as cluster:
        command = [sys.executable, "-c", PROGRAM, cluster.seeds]
        ended = subprocess.run(
            command, capture_output=True, text=True, timeout=120, cwd=tmp_path, check=False
        )
    assert ended.returncode == 0, ended.stderr
    assert "stored note" in ended.stdout
    assert "stored note" in (tmp_path / "notes.jsonl").read_text()
