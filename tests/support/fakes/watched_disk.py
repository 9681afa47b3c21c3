"""A real directory whose syncs can be counted and blocked.

Written bytes are durable once an `fdatasync` that started after the write has returned.
"""

from threading import Condition, Lock

from dynamo.storage.files import OsFiles

HELD_S_MAX = 20.0


class WatchedFiles(OsFiles):
    """Tracks which written bytes are durable."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self._tracking_lock = Lock()
        self._written: dict[int, list[bytes]] = {}
        self._syncing: list[bytes] = []
        self._durable: list[bytes] = []
        self._gate = Condition()
        self._held: bytes | None = None
        self.syncs = 0

    def pwrite(self, handle: int, data: bytes, offset: int) -> None:
        super().pwrite(handle, data, offset)
        with self._tracking_lock:
            self._written.setdefault(handle, []).append(data)

    def fdatasync(self, handle: int) -> None:
        with self._tracking_lock:
            covered = self._written.pop(handle, [])
            self._syncing += covered

        def is_free() -> bool:
            return self._held is None or not any(self._held in data for data in covered)

        with self._gate:
            assert self._gate.wait_for(is_free, HELD_S_MAX), "held for too long"
        super().fdatasync(handle)
        with self._tracking_lock:
            self._durable += covered
            self.syncs += 1

    def hold(self, content: bytes | None) -> None:
        """Block the syncs that cover these bytes, or none. Earlier writes still pass."""
        with self._gate:
            self._held = content
            self._gate.notify_all()

    def has_begun(self, content: bytes) -> bool:
        """Return whether a sync covering these bytes has started; it may be blocked."""
        with self._tracking_lock:
            return any(content in data for data in self._syncing)

    def has_durably(self, content: bytes) -> bool:
        """Return whether a completed sync covers these bytes."""
        with self._tracking_lock:
            return any(content in data for data in self._durable)
