"""The fast paths work on any build of Python, and `dynamo doctor` names an inactive one."""

import errno
import json
import os
import sys
from pathlib import Path

import pytest
from drivers.doctor_checks import Doctor
from programs import linux_calls
from typer.testing import CliRunner

from dynamo.storage import system
from dynamo.toolkit.process import libc
from dynamo_client import sync
from dynamo_client.cli import app
from dynamo_node import Embedded, LocalCluster
from dynamo_node.api.servers import run_servers

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]
PORTABLE_PYTHON = """
import fcntl, os, sys
for name in "memfd_create MFD_CLOEXEC MFD_ALLOW_SEALING RWF_NOWAIT F_ADD_SEALS".split():
    vars(os).pop(name, None), vars(fcntl).pop(name, None)
from programs.linux_calls import forbid
"""


def list_inactive(output: str) -> list[str]:
    findings = [each for each in json.loads(output)["findings"] if "inactive" in each["problem"]]
    assert all(each["severity"] == "note" for each in findings)
    return [each["problem"].partition(" inactive")[0] for each in findings]


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    with open(tmp_path / "probe", "w+b") as file:
        try:
            libc.read_nowait(file.fileno(), bytearray(1), 0)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:
                raise
            pytest.skip("this file system has no nonblocking reads")
    return tmp_path


@pytest.mark.parametrize(
    ("fault", "inactive"),
    [
        ("", []),
        ("forbid('memfd_create')", ["Shared-memory reads are"]),
        ("forbid('preadv2')", ["Nonblocking disk reads are"]),
        ("sys.modules['uvloop'] = None", ["uvloop is"]),
    ],
    ids=["none", "memfd", "nowait", "uvloop"],
)
def test_doctor_names_what_a_shared_store_lacks(disk, monkeypatch, fault, inactive) -> None:
    (disk / "sitecustomize.py").write_text(PORTABLE_PYTHON + fault)
    for folder in Path(linux_calls.__file__).parents[1], disk:
        monkeypatch.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
    store = Embedded(disk / "data", shared=True, initial_partitions=4)
    with sync.connect(store, timeout_ms=60_000, connect_timeout_ms=60_000) as db:
        db.strong("ledger").put("k", 1)
        assert [db.strong("ledger").get("k").value for _ in range(5)] == [1] * 5
        words = ["--data", str(disk / "data"), "--timeout-ms", "60000", "--json", "doctor"]
        assert list_inactive(CliRunner().invoke(app, words).stdout) == inactive


async def test_doctor_names_the_slower_grpc_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DYNAMO_GRPC_SERVER", raising=False)
    for inactive in [], ["The ngh2 server is"]:
        async with (
            LocalCluster(nodes=1) as cluster,
            run_servers(cluster.node("n1"), cluster.config.nodes[0]),
        ):
            _, output = await Doctor(cluster.seeds).run(as_json=True)
        assert list_inactive(output) == inactive
        monkeypatch.setitem(sys.modules, "ngh2", None)


def test_libc_reads_the_page_cache_beyond_four_gib(disk, monkeypatch) -> None:
    monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    with open(disk / "sparse", "w+b") as file:
        os.pwrite(file.fileno(), b"cached", 5 << 30)
        assert system.enable_cached_reads(file.fileno())
        assert system.read_cached(file.fileno(), (5 << 30) + 1, 4) == b"ache"
        assert system.read_cached(file.fileno(), 6 << 30, 4) == bytes(4)
