"""The memory of a shared store's answers, with its writer and its reader in one process."""

import fcntl
import os
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import msgspec
import pytest

from dynamo.model.keys import register_key
from dynamo.wire.embedded import ReadDeclined
from dynamo_node.embedded.shared import answers
from dynamo_node.embedded.shared.answers import AnswerReader, AnswerWriter

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs memfd")
DECLINED = "declined"


class Memory(NamedTuple):
    writer: AnswerWriter
    reader: AnswerReader
    reports: socket.socket

    def read(self, key: bytes, epoch: int = 1) -> Any:
        with suppress(ReadDeclined):
            return self.reader.read_record(key, epoch)
        return DECLINED


@pytest.fixture(autouse=True)
def see_own_locks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fcntl, "F_GETLK", getattr(fcntl, "F_OFD_GETLK", 36))


@contextmanager
def open_memory(directory: Path) -> Iterator[Memory]:
    (lock := directory / "up.lock").touch()
    ours, theirs = socket.socketpair(type=socket.SOCK_DGRAM)
    with ours, theirs, closing(AnswerWriter()) as writer:
        lock_id = [lock.stat().st_dev, lock.stat().st_ino]
        yield Memory(writer, AnswerReader(writer.descriptor, theirs.fileno(), lock, lock_id), ours)


@pytest.mark.parametrize("seed", range(3))
def test_a_small_memory_has_the_latest_answer_or_none(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {"_MASK": 7, "_INDEX_BYTES": 96, "_SIZE": 600}.items():
        monkeypatch.setattr(answers, name, value)
    monkeypatch.setattr(answers, "ANSWER_BYTES_MAX", 100)
    random, keys, hits = Random(seed), [b"key %d" % each for each in range(12)], 0
    model: dict[bytes, bytes | None] = {}
    with open_memory(tmp_path) as memory:
        for _ in range(1000):
            key, step = random.choice(keys), random.random()
            if step < 0.3:
                memory.writer.withdraw(key)
                model[key] = random.choice([None, random.randbytes(random.randrange(130))])
            elif step < 0.4:
                memory.writer.mark(key)
            else:
                memory.writer.publish((key, 1, value := model.get(key), 0, 0))
                assert memory.read(key) == (value if len(value or b"") <= 100 else DECLINED)
                assert memory.read(key, epoch=2) == DECLINED
            for each in keys:
                found = memory.read(each)
                assert found in (model.get(each), DECLINED)
                hits += found != DECLINED
    assert hits > 1000


def test_a_torn_entry_and_a_closed_memory_are_declined(tmp_path: Path) -> None:
    with open_memory(tmp_path) as memory:
        for key in b"kept", b"torn":
            memory.writer.publish((key, 1, key + b" value", 0, 0))
        at = memory.writer._memory.find(b"torn value", answers._INDEX_BYTES)
        os.pwrite(memory.writer.descriptor, b"T", at)
        assert (memory.read(b"kept"), memory.read(b"torn")) == (b"kept value", DECLINED)
    assert memory.read(b"kept") == DECLINED


def test_either_clock_leaves_an_expiry_to_the_node(tmp_path: Path) -> None:
    now_ms, hour_ms = int(time.time() * 1000), 3_600_000
    with open_memory(tmp_path) as (writer, reader, _):
        writer.publish((register_key(b"later"), 1, b"v", 7, now_ms + hour_ms))
        writer.publish((register_key(b"soon"), 1, b"v", 7, now_ms + 500))
        assert reader.read_register(b"later", 1, lambda: now_ms) == (b"v", 7, now_ms + hour_ms)
        for key, estimate_ms in (b"later", now_ms + hour_ms - 500), (b"soon", now_ms - hour_ms):
            with pytest.raises(ReadDeclined):
                reader.read_register(key, 1, estimate_ms.__int__)


def test_reads_wait_for_room_in_the_nodes_socket(tmp_path: Path) -> None:
    key, counted = bytes(2000), 0
    with open_memory(tmp_path) as memory:
        memory.writer.publish((key, 1, b"v", 0, 0))
        served = next(count for count in range(100_000) if memory.read(key) == DECLINED)
        memory.reports.setblocking(False)
        for _ in range(2):
            with suppress(BlockingIOError):
                while True:
                    counted += len(msgspec.msgpack.decode(memory.reports.recv(1 << 20))[1])
            assert memory.reader.report()
        assert counted == served > 0
        assert memory.read(key) == b"v"
