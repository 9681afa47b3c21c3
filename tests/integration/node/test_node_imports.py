"""A returning node loads only what serving needs, and the rest on first use, off the event loop."""

import asyncio
import json
import signal
import sys
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from processes.cluster_process import ClusterProcess, Program, until

from dynamo_client import connect
from dynamo_node.config.loader import load

pytestmark = [pytest.mark.integration, pytest.mark.slow]

FOR_METRICS = {"aiohttp", "prometheus_client"}
FOR_CONSOLE = {"dynamo_node.api.console.app", "jinja2", "pygal"}
NEVER = {
    "dynamo_client",
    "dynamo_node.local.up",
    "pygments",
    "rich",
}
NODE = """
import importlib.abc, os, sys, threading
from pathlib import Path

class Recorder(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if (Path(folder) / f"broken-{name}").exists():
            raise ModuleNotFoundError(f"No module named {name!r}")
        if sys._getframe(2).f_code.co_name == "find_spec":  # only asks whether it is installed
            return
        is_main = threading.current_thread() is threading.main_thread()
        os.write(record, f"{name} {'loop' if is_main else 'thread'}\\n".encode())

folder = sys.argv.pop(1)
record = os.open(f"{folder}/imports", os.O_WRONLY | os.O_CREAT)
sys.meta_path.insert(0, Recorder())
from dynamo.entrypoints import dynamo_node
dynamo_node()
"""


class RestartedNode:
    def __init__(self, folder: Path) -> None:
        file = folder / "data/cluster.yml"
        self._folder = folder
        self.config = load(file).node("n1")
        options = "run", "--config", str(file), "--name=n1", "--auto"
        self.program = Program(sys.executable, "-B", "-c", NODE, str(folder), *options)

    def list_imports(self) -> dict[str, str]:
        """Return where each module was imported: `loop` or `thread`."""
        return dict(line.split() for line in (self._folder / "imports").read_text().splitlines())

    async def get(self, path: str) -> tuple[int, bytes]:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.config.metrics_port)
        writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()
        return int(head.split()[1]), body


@asynccontextmanager
async def restart_node(folder):
    async with ClusterProcess(folder / "data", 1, "--no-restart"):
        pass
    node = RestartedNode(folder)
    try:
        await until(lambda: '"serving"' in node.program.all_output(), "the node serves")
        yield node
    finally:
        node.program.signal(signal.SIGTERM)
        assert await node.program.ended() == 0, node.program.all_output()


async def test_metrics_and_the_console_are_loaded_on_first_use_in_a_thread(tmp_path):
    async with restart_node(tmp_path) as node:
        async with connect(node.config.seed, timeout_ms=30_000, connect_timeout_ms=30_000) as db:
            await db.table("cart").put("a", 1)
            await db.strong("ledger").put("a", 2)
        assert await node.get("/health") == (200, b'{"ready": true}\n')
        assert (await node.get("/favicon.ico"))[0] == 404
        at_start = node.list_imports()
        assert {"dynamo.kernel.kernel", "dynamo.wire.rpc.nghttp2.connection"} <= at_start.keys()
        assert at_start.keys() & (FOR_METRICS | FOR_CONSOLE | NEVER) == set()

        assert b"dynamo_build_info" in (await node.get("/metrics"))[1]
        assert node.list_imports().keys() & (FOR_METRICS | FOR_CONSOLE) == FOR_METRICS

        assert (await node.get("/console/static/console.css"))[0] == 200
        imports = node.list_imports()
        assert imports.keys() & (FOR_CONSOLE | NEVER) == FOR_CONSOLE
        assert [name for name in imports.keys() - at_start if imports[name] == "loop"] == []


async def test_a_missing_library_of_the_console_is_named_and_stops_nothing_else(tmp_path):
    (tmp_path / "broken-pygal").touch()
    async with restart_node(tmp_path) as node:
        status, body = await node.get("/console")
        assert (status, b"log" in body) == (503, True)
        await until(lambda: "cannot load" in node.program.all_output(), "the error is logged")
        (error,) = [json.loads(line) for line in node.program.err if "cannot load" in line]
        assert "pygal" in error["reason"]
        assert "dynamo-kv[node]" in error["reason"]
        assert (await node.get("/metrics"))[0] == 200

        (tmp_path / "broken-pygal").unlink()
        assert (await node.get("/console/static/console.css"))[0] == 200
