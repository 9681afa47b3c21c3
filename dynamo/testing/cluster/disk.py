"""An in-memory file system that can lose or tear unsynced data.

Writes stay cached by sector until `fdatasync`, and names until `sync_directory`. A power loss
keeps, drops or tears (new prefix, old suffix) each unsynced sector independently. Like a journaling
file system, it keeps a random prefix of the unsynced creates, renames and removals. A process crash
loses nothing and syncs nothing.
"""

from collections.abc import Callable
from random import Random

from dynamo.errors import StorageFailed
from dynamo.storage.files import SECTOR_BYTES, DiskFull


class PowerLost(Exception):
    """Raised by the disk call during which the power fails."""


class _File:
    """Durable bytes plus unsynced sectors."""

    def __init__(self, size: int) -> None:
        self.durable = bytearray(size)
        self.unsynced: dict[int, bytes] = {}

    def visible(self) -> bytes:
        data = bytearray(self.durable)
        _overlay(self.unsynced, data)
        return bytes(data)

    def write(self, data: bytes, offset: int) -> None:
        assert offset + len(data) <= len(self.durable), "write past the end of the file"
        first = offset // SECTOR_BYTES
        end = -(-(offset + len(data)) // SECTOR_BYTES)
        content = self.durable[first * SECTOR_BYTES : end * SECTOR_BYTES]
        older = {s - first: self.unsynced[s] for s in range(first, end) if s in self.unsynced}
        _overlay(older, content)
        within = offset - first * SECTOR_BYTES
        content[within : within + len(data)] = data
        for sector in range(first, end):
            start = (sector - first) * SECTOR_BYTES
            self.unsynced[sector] = bytes(content[start : start + SECTOR_BYTES])

    def sync(self) -> None:
        _overlay(self.unsynced, self.durable)
        self.unsynced.clear()

    def lose_power(self, rng: Random) -> None:
        for sector, content in sorted(self.unsynced.items()):
            kept = rng.choice((0, len(content), rng.randrange(len(content))))
            start = sector * SECTOR_BYTES
            self.durable[start : start + kept] = content[:kept]
        self.unsynced.clear()


def _overlay(sectors: dict[int, bytes], data: bytearray) -> None:
    for sector, content in sectors.items():
        start = sector * SECTOR_BYTES
        data[start : start + len(content)] = content


_Names = dict[str, _File]


class SimulatedFiles:
    """`Files` over a simulated disk, with faults to inject."""

    page_bytes = SECTOR_BYTES

    def __init__(self, capacity_bytes: int = 1 << 40) -> None:
        self.capacity_bytes = capacity_bytes
        """Lower it to fill the disk."""
        self.calls = 0
        """The number of mutating calls so far."""
        self.power_fails_at: int | None = None
        """The call (counted from 1) that raises PowerLost instead of returning."""
        self._failing: list[str] = []
        self._names: _Names = {}
        self._durable_names: _Names = {}
        self._unsynced_names: list[Callable[[_Names], None]] = []
        self._handles: dict[int, _File] = {}
        self._next_handle = 0

    # Faults

    def power_loss(self, rng: Random) -> None:
        """Decide which unsynced data survives, and crash the process."""
        kept = rng.randint(0, len(self._unsynced_names))
        for change in self._unsynced_names[:kept]:
            change(self._durable_names)
        self._names = dict(self._durable_names)
        self._unsynced_names.clear()
        for _, file in sorted(self._names.items()):
            file.lose_power(rng)
        self.process_crash()

    def process_crash(self) -> None:
        """Drop the handles and pending faults; the page cache survives."""
        self._handles.clear()
        self._failing.clear()
        self.power_fails_at = None

    def fail_next(self, verb: str) -> None:
        """Let the next call of that name (`fdatasync`, `pwrite`, `create`, ...) fail."""
        self._failing.append(verb)

    def flip(self, name: str, offset: int, mask: int = 1) -> None:
        """Flip bits of a durable byte."""
        self._names[name].durable[offset] ^= mask

    def cut(self, name: str, size: int) -> None:
        """Truncate a file's durable bytes."""
        del self._names[name].durable[size:]

    def wipe(self) -> None:
        """Erase the disk."""
        self._names, self._durable_names = {}, {}
        self._unsynced_names.clear()
        self.process_crash()

    def image(self) -> "SimulatedFiles":
        """Return a fully synced copy of the visible contents."""
        copy = SimulatedFiles(self.capacity_bytes)
        for name, file in self._names.items():
            twin = copy._names[name] = _File(0)
            twin.durable = bytearray(file.visible())
        copy._durable_names = dict(copy._names)
        return copy

    # Files

    def list(self) -> "list[str]":
        return sorted(self._names)

    def create(self, name: str, size: int, *, written: bool = True) -> None:
        """Create a zero-filled file whose name is unsynced. A power loss may leave it short."""
        assert name not in self._names, f"{name} already exists"
        if size > self.free_bytes():
            raise DiskFull(f"cannot create {name}: no space left on the simulated disk")
        try:
            self._call("create")
        except PowerLost:
            self._change_names(lambda names: names.update({name: _File(size // 2)}))
            raise
        file = _File(size)
        self._change_names(lambda names: names.update({name: file}))

    def open(self, name: str) -> int:
        self._next_handle += 1
        self._handles[self._next_handle] = self._names[name]
        return self._next_handle

    def close(self, handle: int) -> None:
        del self._handles[handle]

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        """Write to the cache, even if the power fails during the call."""
        file = self._handles[handle]
        try:
            self._call("pwrite")
        except PowerLost:
            file.write(data, offset)
            raise
        file.write(data, offset)

    def fdatasync(self, handle: int) -> None:
        """Sync a file. A failure drops its dirty sectors, as real kernels do."""
        file = self._handles[handle]
        try:
            self._call("fdatasync")
        except StorageFailed:
            file.unsynced.clear()
            raise
        file.sync()

    def uncache(self, handle: int, offset: int, size: int) -> None:
        """Do nothing: only unsynced data is cached."""

    def read(self, name: str) -> bytes:
        """Return the whole file, including unsynced writes."""
        return self._names[name].visible()

    def read_range(self, name: str, offset: int, size: int) -> bytes:
        return self.read(name)[offset : offset + size]

    def size(self, name: str) -> int:
        return len(self._names[name].durable)

    def rename(self, old: str, new: str) -> None:
        """Durable after `sync_directory`."""
        self._call("rename")
        self._change_names(lambda names: names.update({new: names.pop(old)}))

    def remove(self, name: str) -> None:
        """Durable after `sync_directory`."""
        self._call("remove")
        self._change_names(lambda names: names.__delitem__(name))

    def sync_directory(self) -> None:
        """All names become durable."""
        self._call("sync_directory")
        for change in self._unsynced_names:
            change(self._durable_names)
        self._unsynced_names.clear()

    def free_bytes(self) -> int:
        return self.capacity_bytes - sum(len(file.durable) for file in self._names.values())

    def release(self) -> None:
        """Close all handles."""
        self._handles.clear()

    def tick(self, verb: str) -> None:
        """Count a call by another component, such as the table, as a possible failure point."""
        self._call(verb)

    def _call(self, verb: str) -> None:
        self.calls += 1
        if self.calls == self.power_fails_at:
            raise PowerLost(f"the power failed in {verb}, call {self.calls}")
        if verb in self._failing:
            self._failing.remove(verb)
            raise StorageFailed(f"the simulated {verb} failed")

    def _change_names(self, change: Callable[[_Names], None]) -> None:
        change(self._names)
        self._unsynced_names.append(change)
