"""A log and table on one simulated disk, for storage tests."""

from random import Random

from dynamo.model.types import ItemKey
from dynamo.storage.engine import LogEngine
from dynamo.storage.port import EngineOptions
from dynamo.storage.table.port import Items, MemoryTable
from dynamo.storage.wal.recovery import Recovery
from dynamo.testing.cluster.disk import SimulatedFiles

SMALL = EngineOptions(
    memory_bytes_max=20_000,
    segment_bytes=4096,
    log_bytes_max=8192,
    group_bytes_max=2048,
    slice_bytes=1000,
    disk_reserve_bytes=0,
)
"""Small enough for rollover and checkpoints within a few dozen writes."""


class PoweredTable(MemoryTable):
    """A table whose atomic writes count as disk calls, so power can fail at each."""

    def __init__(self, files: SimulatedFiles) -> None:
        super().__init__()
        self._files = files

    def write(self, items: Items, meta: dict[str, bytes]) -> None:
        self._files.tick("table before")
        super().write(items, meta)
        self._files.tick("table after")


class StorageWorld:
    """An engine over a simulated disk that can lose power at any call."""

    def __init__(self, options: EngineOptions = SMALL) -> None:
        self.options = options
        self.files = SimulatedFiles()
        self.table = PoweredTable(self.files)
        self.engine = LogEngine(self.files, self.table, options)

    def open(self) -> Recovery:
        """Reopen the engine on the same disk."""
        self.engine = LogEngine(self.files, self.table, self.options)
        return self.engine.open()

    def lose_power(self, rng: Random) -> None:
        self.files.power_loss(rng)

    def put(self, key: bytes, value: bytes | None, token: int = 0) -> None:
        if value is None:
            self.engine.delete(ItemKey(key), token)
        else:
            self.engine.put(ItemKey(key), value, token)

    def get(self, key: bytes) -> bytes | None:
        return self.engine.get(ItemKey(key))

    def group(self) -> list[object]:
        """Sync all pending writes."""
        tokens: list[object] = []
        while (group := self.engine.take_group()) is not None:
            group.run()
            tokens += self.engine.synced(group)
        return tokens

    def write(self, writes: dict[bytes, bytes | None]) -> list[object]:
        """One group of writes, durable on return."""
        for number, (key, value) in enumerate(writes.items()):
            self.put(key, value, number)
        return self.group()

    def checkpoint(self) -> None:
        checkpoint = self.engine.begin_checkpoint()
        assert checkpoint is not None, "the log has synced everything"
        for step in checkpoint.slices():
            step()
        self.engine.checkpointed(checkpoint)

    def contents(self) -> dict[bytes, bytes]:
        return dict(self.engine.scan(ItemKey(b""), ItemKey(b"\xff" * 20), 10_000))

    def segments(self) -> list[str]:
        return [name for name in self.files.list() if name.startswith("log-")]
