"""A program that only reads and writes does not pay for importing the rest of the client.

If this fails, import the module in the method that needs it, and list the class in `lazy_types` for
annotations. `dynamo-bench peers --library` measures the cost.
"""

import json
import subprocess
import sys

import pytest

import dynamo_client
from dynamo_client import sync
from dynamo_node import ThreadedCluster

NOT_IMPORTED = (
    "dynamo.config",  # TableConfig and its helpers are in dynamo.model.table_config
    "dynamo.crdt",
    "dynamo.transactions.dynamodb",
    "dynamo.toolkit.health",
    "dynamo.kernel",
    "dynamo.membership",
    "dynamo.messages.anti_entropy",
    "dynamo.messages.topics",
    "dynamo.operations.load",
    "dynamo.ring.placement",
    "dynamo.storage",
    "dynamo.transactions.engine",
    "dynamo_client.backups",
    "dynamo_client.lazy",
    "dynamo_client.locks",
    "dynamo_client.security",
    "dynamo_client.session",
    "dynamo_client.streams",
    "dynamo_client.transactions",
    "dynamo_node",
    "email",
    "importlib.metadata",
    "importlib.resources",
    "pydantic",
    "rich",
    "statistics",
    "typer",
    "zoneinfo",
)
PROGRAM = """
import sys
before = {*sys.modules}
import asyncio, json
from dynamo_client import connect, sync

async def main():
    async with connect(sys.argv[1]) as db:
        await db.table("cart").put("a", 1)
        await db.strong("ledger").put("a", 2)

asyncio.run(main())
with sync.connect(sys.argv[1]) as db:
    assert (db.table("cart").get("a").value, db.strong("ledger").get("a").value) == (1, 2)
    print(json.dumps([*sys.modules.keys() - before]))
    assert db.transactions.table(db.transactions.create_table("accounts")).get("a") is None
    assert db.status() and db.repair() and db.load_report() and db.security.whoami()
    assert [entry.value for entry in db.table("cart").scan()] == [1]
"""


@pytest.mark.slow
@pytest.mark.integration
def test_reads_and_writes_import_no_heavy_module():
    with ThreadedCluster(1) as cluster:
        url = f"dynamo://{cluster.seeds}?timeout_ms=30000&connect_timeout_ms=30000"
        output = subprocess.check_output([sys.executable, "-c", PROGRAM, url], timeout=120)
    imported = json.loads(output)
    assert "dynamo_client.table" in imported
    prefixes = tuple(f"{name}." for name in NOT_IMPORTED)
    assert [name for name in imported if f"{name}.".startswith(prefixes)] == []


@pytest.mark.slow
@pytest.mark.parametrize("package", ["dynamo_client", "dynamo_client.sync"])
def test_the_import_alone_loads_no_networking(package):
    program = f"import sys, {package}; print(*sys.modules)"
    imported = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=120)
    assert "dynamo_client.errors" in imported.split()
    late = ("asyncio.", "ssl.", "dynamo.ring.", "dynamo.wire.", "dynamo_client._cluster.")
    assert [name for name in imported.split() if f"{name}.".startswith(late)] == []


@pytest.mark.parametrize("package", [dynamo_client, sync])
def test_every_export_can_be_imported(package):
    assert all(hasattr(package, name) for name in package.__all__)
    assert set(package.__all__) <= set(dir(package))
    assert not hasattr(package, "Transactionz")


@pytest.mark.slow
def test_documented_modules_are_attributes_of_the_package():
    program = """
import dynamo_client
assert dynamo_client.sync.connect and dynamo_client.documents.Map
assert dynamo_client.backups and dynamo_client.sync_backups
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


def run_program(program):
    """Return a program's output. It must print no error, not even from a thread or a fork hook."""
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


@pytest.mark.slow
def test_a_thread_can_load_the_client_after_the_main_thread_has_ended():
    program = """
import threading
from dynamo_client.sync import connect

def work():
    threading.main_thread().join()
    print(type(connect("127.0.0.1:1")).__name__)

threading.Thread(target=work).start()
"""
    assert run_program(program) == "Database\n"


@pytest.mark.slow
@pytest.mark.parametrize("is_loading", [False, True])
@pytest.mark.parametrize("package", ["dynamo_client", "dynamo_client.sync"])
def test_a_forked_child_never_finds_the_client_half_loaded(package, is_loading):
    program = f"""
import os, signal, sys, threading, {package}

loading, forking = threading.Event(), threading.Event()
os.register_at_fork(before=forking.set)

def pause(event, arguments):
    if event == "import" and arguments[0] == "dynamo_client.table" and not loading.is_set():
        loading.set()
        forking.wait()

if {is_loading}:
    sys.addaudithook(pause)
    threading.Thread(target=lambda: {package}.connect("127.0.0.1:1")).start()
    loading.wait()
if os.fork() == 0:
    signal.alarm(30)
    {package}.connect("127.0.0.1:1")
    os._exit(0)
print(os.wait()[1])
"""
    assert run_program(program) == "0\n"
