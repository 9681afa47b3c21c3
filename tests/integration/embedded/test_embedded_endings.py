"""Each way in which the last process of a shared store can end, against the guide's promises."""

import signal
import sys
from pathlib import Path

import pytest
from processes.web_server import TIMEOUT_S, is_running, process_group, wait_for

from dynamo_client import sync
from dynamo_node import Embedded
from dynamo_node.embedded.shared.sockets import SOCKET

pytestmark = [pytest.mark.slow, pytest.mark.integration]

PRELUDE = """
import asyncio, contextlib, gc, multiprocessing, os, signal, sys, threading
from pathlib import Path
from dynamo_client import Client, sync
from dynamo_node import Embedded

signal.signal(signal.SIGINT, signal.default_int_handler)
for number in signal.SIGTERM, signal.SIGHUP:  # The test run may ignore them.
    signal.signal(number, signal.SIG_DFL)
store = Embedded("data", shared=True, initial_partitions=4)
db = sync.Client(store, timeout_ms=60_000, connect_timeout_ms=60_000)
lazy = Client(store, timeout_ms=60_000, connect_timeout_ms=60_000)

def put():
    db.strong("ledger").put("k", 1)

def put_async():
    asyncio.run(lazy.strong("ledger").put("k", 1))

def signal_group(number):
    put()
    os.killpg(0, number)
    threading.Event().wait()

def fork(function):
    if not os.fork():
        function()
        sys.exit()
    assert os.wait()[1] == 0

def start_worker(method, function):
    multiprocessing.get_context(method).Process(target=function).start()

def put_for_ever():
    with contextlib.suppress(sync.DynamoError):  # The exit closes the store.
        while True:
            put()

def put_after_main_thread():
    put()
    threading.Thread(target=lambda: (threading.main_thread().join(), put())).start()

if __name__ == "__main__":
    """

WAITING = {
    "return": ("put()", 0),
    "sys.exit": ("put_async(); sys.exit(3)", 3),
    "exception": ("put(); raise LookupError", 1),
    "Ctrl-C": ("signal_group(signal.SIGINT)", -signal.SIGINT),
    "collected client": ("put_async(); del lazy; gc.collect()", 0),
    "thread": ("put_after_main_thread()", 0),
    "daemon thread": ("threading.Thread(target=put_for_ever, daemon=True).start(); put()", 0),
    "fork child": ("fork(put)", 0),
    "parent of a child": (
        "put_async(); fork(put_async); assert Path('data/node.sock').exists()",
        0,
    ),
    "fork worker": ("start_worker('fork', put)", 0),
    "forkserver worker": ("start_worker('forkserver', put_async)", 0),
    "spawn worker": ("start_worker('spawn', put)", 0),
}
"""The code and exit status of programs that end only after the node has stopped."""
ABRUPT = {
    "os._exit": ("put_async(); os._exit(3)", 3),
    "exec": ("put(); os.execlp('true', 'true')", 0),
    "SIGTERM": ("signal_group(signal.SIGTERM)", -signal.SIGTERM),
    "SIGHUP": ("signal_group(signal.SIGHUP)", -signal.SIGHUP),
    "SIGKILL": ("signal_group(signal.SIGKILL)", -signal.SIGKILL),
    "worker's thread": ("start_worker('fork', put_after_main_thread)", 0),
}
LAST_LINES = {"exception": ["LookupError"], "Ctrl-C": ["KeyboardInterrupt"]}


@pytest.mark.rotating(4)
@pytest.mark.parametrize("ending", WAITING | ABRUPT)
def test_the_node_stops_with_its_last_process(ending: str, tmp_path: Path) -> None:
    code, status = (WAITING | ABRUPT)[ending]
    data = tmp_path / "data"
    (tmp_path / "program.py").write_text(PRELUDE + code)
    warnings = "-Werror::ResourceWarning"
    with process_group([sys.executable, warnings, "program.py"], tmp_path) as program:
        assert program.wait(TIMEOUT_S) == status
        assert ending in ABRUPT or not (data / SOCKET).exists()
        node = int((data / "up.lock").read_text())
        with sync.connect(Embedded(data)) as db:
            assert db.strong("ledger").get("k").value == 1
        wait_for(lambda: not is_running(node))
    assert (tmp_path / "output.log").read_text().splitlines()[-1:] == LAST_LINES.get(ending, [])
