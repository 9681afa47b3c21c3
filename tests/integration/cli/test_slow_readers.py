"""No reader or disk blocks a command's event loop, on which its requests and leases depend."""

import asyncio
import errno
import io
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE, Popen, TimeoutExpired
from typing import Any

import pytest

from dynamo.toolkit.process import files
from dynamo.toolkit.process.tasks import finish_in_thread
from dynamo.toolkit.terminal import output_thread
from dynamo_client.cli import change_printer, main
from dynamo_client.errors import LeaseLost
from dynamo_client.streams.group import Group
from dynamo_client.sync import connect
from dynamo_client.transfer import progress
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow

ITEMS = 150
VALUE = "x" * 8000


class Pipe(io.RawIOBase):
    """Records the writes that would have blocked an event loop."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.bytes_on_loop = 0
        self.before_write: Callable[[], object] = lambda: None

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self.before_write()
        if asyncio._get_running_loop() is not None:
            self.bytes_on_loop += len(data)
        self.data += data
        return len(data)


class Streams:
    def __init__(self) -> None:
        self.stdout = Pipe()
        self.stderr = Pipe()

    def install(self, patch: pytest.MonkeyPatch) -> None:
        for name, pipe in vars(self).items():
            stream = io.TextIOWrapper(pipe, write_through=True)  # type: ignore[arg-type]
            patch.setattr(sys, name, stream)
            patch.setattr(sys, f"__{name}__", stream)

    def run(self, seeds: str, *words: object) -> object:
        with pytest.MonkeyPatch.context() as patch:
            self.install(patch)
            patch.setattr(progress, "REPORT_INTERVAL_S", 0)
            with pytest.raises(SystemExit) as ended:
                main(["--seeds", seeds, "--timeout-ms", "30000", *map(str, words)])
        return ended.value.code


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster, connect(cluster.seeds) as db:
        db.table("session").batch_put([(f"k{number}", VALUE) for number in range(ITEMS)])
        orders = db.transactions.table(db.transactions.create_table("orders", change_log=True))
        for number in range(ITEMS):
            orders.put(f"k{number}", VALUE)
        yield cluster.seeds


@pytest.mark.parametrize("table", ["session", "orders"])
@pytest.mark.parametrize(
    "command",
    [
        "export {table} -",
        "import {table} {file} --dry-run",
        "watch {table} --existing --limit {items}",
        "watch {table} --existing --limit {items} --group mailer",
    ],
)
def test_rows_and_progress_are_written_beside_the_loop(
    seeds: str, tmp_path: Path, command: str, table: str
) -> None:
    file = tmp_path / "rows.jsonl"
    file.write_text("".join(f'{{"key": "k{n}", "value": "{VALUE}"}}\n' for n in range(ITEMS)))
    streams = Streams()
    status = streams.run(seeds, *command.format(table=table, file=file, items=ITEMS).split())
    assert status == 0, streams.stderr.data
    assert streams.stdout.data.count(VALUE.encode()) == ITEMS
    assert (streams.stdout.bytes_on_loop, streams.stderr.bytes_on_loop) == (0, 0)


@pytest.mark.parametrize("command", ["export session", "export orders", "snapshot"])
def test_a_file_is_written_beside_the_loop_until_the_last_request_has_ended(
    seeds: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    write = files._SyncingFile.write
    loops = []

    def record(file: Any, data: Any) -> int:
        loops.append(asyncio._get_running_loop())
        return write(file, data)

    monkeypatch.setattr(files._SyncingFile, "write", record)
    monkeypatch.setattr(files, "BUFFER_BYTES", 1)
    assert Streams().run(seeds, *command.split(), tmp_path / "copy.jsonl") == 0
    assert len(loops) > 2
    assert not any(loops[:-2])  # The rest completes the file.


def test_a_change_that_could_not_be_written_is_not_acknowledged(seeds: str) -> None:
    def fail() -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    watch = "watch", "session", "--existing", "--group", "archiver", "--limit", ITEMS
    full = Streams()
    full.stdout.before_write = fail
    assert full.run(seeds, *watch) == 1
    assert b"No space left" in full.stderr.data
    streams = Streams()
    assert streams.run(seeds, *watch) == 0
    assert len({*bytes(streams.stdout.data).splitlines()}) == ITEMS


def test_a_watch_goes_on_after_its_reader_has_cost_it_the_lease(
    seeds: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    losses = [LeaseLost("one change took 400000 ms")] * 2

    def report_loss(_: object) -> None:
        if losses:
            raise losses.pop()

    monkeypatch.setattr(Group, "_report_loss", report_loss)
    monkeypatch.setattr("dynamo_client.streams.group.HEARTBEATS_PER_LEASE", 1000)
    streams = Streams()
    watch = "watch", "session", "--existing", "--group", "pager", "--limit", ITEMS
    assert streams.run(seeds, *watch) == 0
    assert streams.stdout.data.count(VALUE.encode()) == ITEMS
    assert change_printer.LEASE_LOST.encode() in streams.stderr.data


@pytest.mark.parametrize("command", ["export session -", "watch session --existing"])
def test_ctrl_c_ends_a_command_whose_reader_has_stopped(seeds: str, command: str) -> None:
    program = (
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler); "
        "from dynamo.entrypoints import dynamo; dynamo()"
    )
    words = [sys.executable, "-c", program, "--seeds", seeds, "--timeout-ms", "30000"]
    environment = os.environ | {"PYTHONUNBUFFERED": ""}
    with Popen([*words, *command.split()], stdout=PIPE, env=environment) as process:
        os.read(process.stdout.fileno(), 1)
        for _ in range(60):
            process.send_signal(signal.SIGINT)
            with suppress(TimeoutExpired):
                process.wait(0.5)
        assert process.returncode in (130, -signal.SIGINT)


def test_a_full_queue_waits_for_the_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    streams = Streams()
    is_reading = threading.Event()
    streams.stderr.before_write = is_reading.wait

    async def report() -> None:
        for number in range(100):
            if number == 3:
                is_reading.set()
            sys.stderr.write(f"{number}\n")
            assert number - streams.stderr.data.count(b"\n") < 3

    with monkeypatch.context() as patch:
        streams.install(patch)
        patch.setattr(output_thread, "QUEUED_WRITES_MAX", 3)
        with output_thread.queue_output():
            asyncio.run(report())
    assert [*map(int, streams.stderr.data.split())] == [*range(100)]


async def test_a_cancelled_write_ends_before_its_file_is_closed() -> None:
    may_end = threading.Event()
    write = asyncio.create_task(finish_in_thread(may_end.wait))
    await asyncio.sleep(0)
    write.cancel()
    for _ in range(5):
        await asyncio.sleep(0)
    has_ended_early = write.done()
    may_end.set()
    with pytest.raises(asyncio.CancelledError):
        await write
    assert not has_ended_early
