"""A shared embedded store behind real web servers. Each page counts a visit."""

import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from processes.cluster_process import free_port
from processes.web_server import (
    TIMEOUT_S,
    fetch,
    fetch_many,
    kill_holder,
    process_group,
    read_log,
    wait_for,
)

pytestmark = [pytest.mark.slow, pytest.mark.integration, pytest.mark.long]

FLASK = """
from dynamo_client.sync import Client
from dynamo_node import Embedded
from flask import Flask

db = Client(Embedded("data", shared=True), timeout_ms=30_000, connect_timeout_ms=30_000)
db.tables()  # opens the store in a preloading or reloading parent too
app = Flask(__name__)

@app.get("/")
def visit():
    return str(db.strong("ledger").update("visits", lambda count: (count or 0) + 1).value)

@app.get("/version")
def version():
    return "first"
"""
ASGI = """
from dynamo_client import Client
from dynamo_node import Embedded

db = Client(Embedded("data", shared=True), timeout_ms=30_000, connect_timeout_ms=30_000)

async def app(scope, receive, send):
    item = await db.strong("ledger").update("visits", lambda count: (count or 0) + 1)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": b"%d" % item.value})
"""
DJANGO = """
from pathlib import Path

from django.conf import settings
from django.core.cache import cache
from django.core.management import execute_from_command_line
from django.http import HttpResponse
from django.urls import path

backend = "dynamo_client.django.cache.DynamoCache"
settings.configure(
    DEBUG=True,
    SECRET_KEY="test",
    ROOT_URLCONF=__name__,
    CACHES={"default": {"BACKEND": backend, "LOCATION": Path(__file__).parent / "data"}},
    DYNAMO_URL="./data",
    SESSION_ENGINE="dynamo_client.django.sessions",
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
)

def visit(request):
    cache.add("visits", 0)
    request.session["visit"] = cache.incr("visits")
    return HttpResponse(str(request.session["visit"]))

urlpatterns = [path("", visit), path("version", lambda request: HttpResponse("first"))]
execute_from_command_line()
"""


def check_visits(port: int, first: int, last: int) -> None:
    assert sorted(map(int, fetch_many(port, last - first + 1))) == [*range(first, last + 1)]


def edit_until_reloaded(file: Path, port: int) -> None:
    """A reloader misses the changes before its first look at a file."""

    def is_reloaded() -> bool:
        if fetch(port, "/version") == "second":
            return True
        file.touch()
        return False

    file.with_suffix(".new").write_text(file.read_text().replace('"first"', '"second"'))
    file.with_suffix(".new").replace(file)
    wait_for(is_reloaded)


@pytest.mark.parametrize("options", [["--preload"], []], ids=["preloaded", "loaded by each"])
def test_gunicorn_replaces_its_workers(options: list[str], tmp_path: Path) -> None:
    (tmp_path / "web.py").write_text(FLASK)
    port = free_port(1)
    command = [sys.executable, "-m", "gunicorn", "--no-control-socket", f"--bind=127.0.0.1:{port}"]
    command += ["--workers=4", "--max-requests=30", f"--timeout={TIMEOUT_S}", *options, "web:app"]
    with process_group(command, tmp_path) as server, ThreadPoolExecutor(1) as pool:
        wait_for(lambda: fetch(port, "/version"))
        check_visits(port, 1, 130)
        visits = pool.submit(check_visits, port, 131, 200)
        server.send_signal(signal.SIGHUP)
        visits.result()
        wait_for(lambda: read_log(tmp_path).count("Worker exiting") > 4)
        check_visits(port, 201, 210)
        assert "Autorestarting worker" in read_log(tmp_path)
        server.terminate()
        assert server.wait(TIMEOUT_S) == 0


def test_uvicorn_loses_the_process_that_runs_the_store(tmp_path: Path) -> None:
    (tmp_path / "web.py").write_text(ASGI)
    port = free_port(1)
    command = [sys.executable, "-m", "uvicorn", "--host=127.0.0.1", f"--port={port}", "web:app"]
    with process_group([*command, "--workers=3", "--lifespan=off"], tmp_path):
        wait_for(lambda: read_log(tmp_path).count("Started server process") >= 3)
        assert wait_for(lambda: fetch(port)) == "1"
        check_visits(port, 2, 60)
        kill_holder(tmp_path / "data")
        check_visits(port, 61, 120)


def test_flask_reloads(tmp_path: Path) -> None:
    port = free_port(1)
    (tmp_path / "web.py").write_text(f"{FLASK}\napp.run('127.0.0.1', {port}, use_reloader=True)")
    with process_group([sys.executable, "web.py"], tmp_path):
        wait_for(lambda: fetch(port, "/version"))
        check_visits(port, 1, 20)
        edit_until_reloaded(tmp_path / "web.py", port)
        check_visits(port, 21, 40)


def test_runserver_shares_its_cache_with_other_commands(tmp_path: Path) -> None:
    def count_in_shell() -> str:
        code = "from django.core.cache import cache; print(cache.incr('visits'))"
        shell = [*manage, "shell", "--verbosity=0", "-c", code]
        return subprocess.check_output(shell, cwd=tmp_path, text=True, timeout=TIMEOUT_S)

    (tmp_path / "manage.py").write_text(DJANGO)
    port, manage = free_port(1), [sys.executable, "manage.py"]
    with process_group([*manage, "runserver", f"127.0.0.1:{port}"], tmp_path):
        wait_for(lambda: fetch(port, "/version"))
        check_visits(port, 1, 20)
        assert count_in_shell() == "21\n"
        edit_until_reloaded(tmp_path / "manage.py", port)
        check_visits(port, 22, 40)
    assert count_in_shell() == "41\n"
