"""Random operations on the real engine, checked against a model."""

from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from random import Random

from real_store import ALL, OPTIONS, PACKED, PLAIN, RealStore

from dynamo.ports import Pinned

TABLES = (b"a", b"b", b"c" * 509, b"d" * 1100)
TOMBSTONE = b"tombstone"
WEIGHTS = {
    "put": 6,
    "delete": 2,
    "drop": 2,
    "expire": 2,
    "checkpoint": 12,
    "compact": 1,
    "snapshot": 3,
    "read_snapshots": 4,
    "kill": 1,
    "restart": 1,
}


class History:
    def __init__(self, path: Path, seed: int) -> None:
        self.random = Random(seed)
        self.store = RealStore(path, OPTIONS, PACKED if seed % 2 else PLAIN)
        self.running: Iterator[None] | None = None
        self.pinned: list[tuple[Pinned, dict[bytes, bytes]]] = []

    def put(self) -> None:
        table = self.random.choice(TABLES)
        size = self.random.choice((20, 1100, 1100, 9000))
        numbers = self.random.sample(range(200), self.random.choice((3, 30, 80)))
        self.store.write({table + b"%d" % n: self.random.randbytes(size) for n in numbers})

    def delete(self) -> None:
        self.store.write(dict.fromkeys(self._some_keys()))

    def drop(self) -> None:
        self.store.drop(self.random.choice(TABLES))

    def expire(self) -> None:
        """Values become tombstones, and earlier tombstones are collected."""
        collected = [key for key, value in self.store.model.items() if value == TOMBSTONE]
        self.store.write(dict.fromkeys(self._some_keys(), TOMBSTONE) | dict.fromkeys(collected))

    def checkpoint(self) -> None:
        self.store.engine.check_disk()
        self.running = self.running or self.store.checkpoint_steps()
        steps = self.random.choice((1, 3, 7, 1000, 1000))
        if len(list(islice(self.running, steps))) < steps:
            self.running = None

    def compact(self) -> None:
        self.store.engine.compact()

    def snapshot(self) -> None:
        if len(self.pinned) == 3:
            self.pinned.pop(self.random.randrange(3))[0].close()
        self.pinned.append((self.store.engine.pinned(), dict(self.store.model)))

    def read_snapshots(self) -> None:
        for view, expected in self.pinned:
            rows = sorted(expected.items())
            assert view.scan(*ALL) == rows
            for limit in 1, 3, 40:
                after, until = sorted(
                    self.random.sample([*TABLES, *expected, *self.store.model], 2)
                )
                inside = [row for row in rows if after < row[0] < until]
                assert view.scan(after, until, limit) == inside[:limit]

    def kill(self) -> None:
        self._end_snapshot()
        self.store.engine.put(b"unacknowledged", b"lost", None)
        self.store.kill()
        self.running = None
        self.store.reopen()

    def restart(self) -> None:
        self._end_snapshot()
        self.store.engine.close_clean()
        self.running = None
        self.store.reopen()

    def _end_snapshot(self) -> None:
        self.read_snapshots()
        self.pinned = []

    def _some_keys(self) -> list[bytes]:
        share = self.random.random()
        return [key for key in self.store.model if self.random.random() < share]
