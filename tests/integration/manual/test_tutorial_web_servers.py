"""The tutorial's application under each web server, across a reload and beside a busy job."""

import json
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from processes.cluster_process import free_port
from processes.web_server import (
    LOG,
    TIMEOUT_S,
    fetch_many,
    find_holder,
    is_running,
    process_group,
    read_log,
    wait_for,
)

from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.integration, pytest.mark.long]

UWSGI = shutil.which("uwsgi", path=Path(sys.executable).parent)
STORE = 'Embedded("shop-data", shared=True)'
GUNICORN = "gunicorn --workers=4 --bind=127.0.0.1:{} --no-control-socket --timeout=120 pids:app"
UVICORN = (
    "uvicorn --workers=4 --host=127.0.0.1 --port={} --interface=wsgi --no-access-log "
    "--timeout-worker-healthcheck=120 pids:app"
)
MASTERLESS = (
    "uwsgi --processes 4 --enable-threads --need-app --die-on-term --disable-logging "
    "--http-socket 127.0.0.1:{} --module pids:app"
)
ORDINARY = f"{MASTERLESS} --master"
LAZY, HOOKED = f"{ORDINARY} --lazy-apps", f"{ORDINARY} --py-call-uwsgi-fork-hooks"
PIDS = """
import os, web

def app(environ, start_response):
    return [b"[%d, %s]" % (os.getpid(), *web.app(environ, start_response))]
"""
JOB = """
import ctypes, fill
libc = ctypes.PyDLL(None)  # Its calls keep the interpreter lock.
libc.write(1, b"busy", 4)
libc.getchar()
assert fill.stock.get("assam") == 0
"""


def write_application(directory: Path, store: str = STORE) -> None:
    text = (Path(__file__).parents[3] / "docs/tutorial.md").read_text()
    line = f"{store}, timeout_ms=30_000, connect_timeout_ms=30_000"
    for body in re.findall(r"(?ms)^```python\n(.*?)^```", text):
        (directory / body.split()[1]).write_text(body.replace(f"{STORE}, timeout_ms=5000", line))
    assert line in (directory / "shop.py").read_text()
    (directory / "pids.py").write_text(PIDS)


def build_command(line: str, port: int) -> list[str]:
    program, *arguments = line.format(port).split()
    if program != "uwsgi":
        return [sys.executable, "-m", program, *arguments]
    if UWSGI is None:
        pytest.skip("needs uwsgi")
    return [UWSGI, "--virtualenv", sys.prefix, *arguments]


def wait_for_workers(directory: Path, port: int, stock: object, former: set[int]) -> set[int]:
    """Return the four new workers, once each has served the right page."""

    def have_all_served() -> bool:
        read_log(directory)
        for pid, page in map(json.loads, fetch_many(port, 8)):
            assert page == stock
            pids.add(pid)
        return len(pids - former) == 4

    pids: set[int] = set()
    wait_for(have_all_served)
    return pids - former


@pytest.mark.parametrize(
    "line",
    [
        pytest.param(GUNICORN, id="gunicorn"),
        pytest.param(UVICORN, id="uvicorn"),
        pytest.param(LAZY, id="uwsgi-lazy", marks=pytest.mark.external),
        pytest.param(HOOKED, id="uwsgi-hooks", marks=pytest.mark.external),
    ],
)
def test_all_workers_serve_across_a_reload_beside_a_busy_job(line: str, tmp_path: Path) -> None:
    command = build_command(line, port := free_port(1))
    write_application(tmp_path)
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-c", JOB], cwd=tmp_path, stdin=pipe, stdout=pipe
    ) as job:
        assert job.stdout.read(4) == b"busy"
        node = find_holder(tmp_path / "shop-data")
        with process_group(command, tmp_path) as server:
            stock = {"assam": 5, "sencha": 10}
            first = wait_for_workers(tmp_path, port, stock, set())
            server.send_signal(signal.SIGHUP)
            wait_for_workers(tmp_path, port, stock, first)
            wait_for(lambda: not any(map(is_running, first)))
            pages = Counter(json.loads(each)[1] for each in fetch_many(port, 8, body=b""))
            assert pages == {"bought": 5, "sold out": 3}
            assert find_holder(tmp_path / "shop-data") == node
            server.terminate()
            server.wait(TIMEOUT_S)
    assert job.returncode == 0
    wait_for(lambda: not is_running(node))


@pytest.mark.external
@pytest.mark.parametrize("is_embedded", [True, False], ids=["embedded", "cluster"])
@pytest.mark.parametrize("line", [HOOKED, ORDINARY], ids=["hooks", "with-block"])
def test_uwsgi_forks_after_the_tables_are_created(
    line: str, is_embedded: bool, tmp_path: Path
) -> None:
    command = build_command(line, port := free_port(1))
    with ThreadedCluster(1) as cluster:
        write_application(tmp_path, STORE if is_embedded else repr(cluster.seeds))
        if line == ORDINARY:
            source = (tmp_path / "shop.py").read_text()
            (setup,) = re.findall(r"(?s)db\.transactions\.create_table.*exist_ok=True\)", source)
            block = f"with db:\n{setup}".replace("\n", "\n    ")
            (tmp_path / "shop.py").write_text(source.replace(setup, block))
        with process_group(command, tmp_path) as server:
            first = wait_for_workers(tmp_path, port, {}, set())
            server.send_signal(signal.SIGHUP)
            wait_for_workers(tmp_path, port, {}, first)


@pytest.mark.external
@pytest.mark.parametrize(
    "line",
    [ORDINARY, MASTERLESS, f"{ORDINARY} --set py-call-uwsgi-fork-hooks=false"],
    ids=["ordinary", "masterless", "disabled"],
)
def test_uwsgi_without_fork_hooks_is_refused_at_startup(line: str, tmp_path: Path) -> None:
    write_application(tmp_path)
    with process_group(build_command(line, free_port(1)), tmp_path) as server:
        assert server.wait(TIMEOUT_S) != 0
    assert re.search("InvalidRequest.*--lazy-apps", (tmp_path / LOG).read_text())
