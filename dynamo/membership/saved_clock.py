"""Stores what a node knows about steps of its clock, so that a restart expires nothing early."""

import msgspec

from dynamo.errors import CorruptData
from dynamo.model.clock_hold import Hold
from dynamo.model.cluster_time import ClusterTime
from dynamo.model.deletion_clock import DeletionClock
from dynamo.ports import RecordStore

META_NAME = "clock steps"


class _Entry(msgspec.Struct, frozen=True):
    hold: Hold = ()
    deletion: DeletionClock | None = None
    host_boot: str = ""
    time_ms: int = 0


class SavedClock:
    """An entry in a node's metadata."""

    def __init__(self, store: RecordStore, clock: ClusterTime) -> None:
        """Give the clock its saved hold. Raises CorruptData."""
        self._store, self._clock, self._host_boot = store, clock, ""
        data = store.get_meta(META_NAME)
        try:
            self._saved = msgspec.msgpack.decode(data, type=_Entry) if data else _Entry()
        except msgspec.DecodeError as error:
            raise CorruptData(f"cannot decode the metadata entry {META_NAME!r}: {error}") from None
        clock.hold = self._saved.hold

    def restore_deletion_clock(self, host_boot: str) -> None:
        """`host_boot` identifies the machine's boot, and is empty if that is unknown."""
        self._host_boot, self._clock.saved_ms = host_boot, self._saved.time_ms
        if host_boot and host_boot == self._saved.host_boot:
            self._clock.deletion = self._saved.deletion

    def update(self) -> None:
        """Log a change. It is durable no later than any write that follows."""
        clock = self._clock
        entry = _Entry(clock.hold, clock.deletion, self._host_boot, clock.saved_ms)
        if entry != self._saved:
            self._saved = entry
            self._store.put_meta(META_NAME, msgspec.msgpack.encode(entry))
