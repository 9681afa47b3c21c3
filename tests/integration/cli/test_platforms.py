"""A local cluster, the client and `dynamo` with other platforms' gaps and defaults imitated."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from drivers.doctor_checks import Doctor
from processes.cluster_process import ENVIRONMENT, SMALL_NODE, ClusterProcess

from dynamo_client.sync import connect
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.integration
PROGRAMS = Path(__file__).parents[2] / "support" / "programs"
WINDOWS_DEFAULTS = """
import ntpath, os, sys, types, typer.core
typer.core.os = types.SimpleNamespace(**vars(os) | {"name": "nt"})
os.path.expandvars = ntpath.expandvars
sys.stdout.reconfigure(encoding="cp1252", newline="\\r\\n")
from dynamo.entrypoints import dynamo
dynamo()
"""


def run_python(*words: object) -> bytes:
    ended = subprocess.run([sys.executable, *map(str, words)], capture_output=True, timeout=600)
    assert ended.returncode == 0, ended.stderr.decode()
    return ended.stdout


def test_the_defaults_of_windows_change_no_text(monkeypatch: pytest.MonkeyPatch) -> None:
    text = "pa$$word %PATH%\nŁódź 😀"
    monkeypatch.delenv("PYTHONIOENCODING", raising=False)
    with ThreadedCluster(1) as cluster, connect(cluster.seeds) as db:
        dynamo = "-c", WINDOWS_DEFAULTS, "--seeds", cluster.seeds, "--timeout-ms", 30_000
        run_python(*dynamo, "put", "session", "*", text)
        assert [*db.table("session").get("*").values] == [text]
        assert run_python(*dynamo, "get", "session", "*") == f"{text}\n".encode()
        monkeypatch.setenv("PYTHONIOENCODING", "cp1252")
        output = run_python(*dynamo, "--json", "get", "session", "*")
        assert json.loads(output.decode("cp1252"))["values"] == [text]


@pytest.mark.long
@pytest.mark.parametrize(
    "checks",
    ["arguments output files", "pipes closed_pipe refused_connection", "backups asyncio interrupt"],
)
async def test_a_cluster_and_its_clients_need_nothing_of_linux(
    tmp_path, monkeypatch, checks
) -> None:
    shutil.copy(PROGRAMS / "imitated_macos.py", tmp_path / "sitecustomize.py")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    node = "env", f"PYTHONPATH={tmp_path}:{ENVIRONMENT['PYTHONPATH']}", *SMALL_NODE
    async with ClusterProcess(tmp_path / "data", 2, command=node) as cluster:
        tour = run_python("-P", PROGRAMS / "platform_tour.py", cluster.seeds, *checks.split())
        assert tour.startswith(b"darwin: 0 of")
        _, report = await Doctor(cluster.seeds).run()
        assert "Nonblocking disk reads are inactive" in report
