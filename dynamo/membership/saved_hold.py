"""Stores the clock hold, so that a restart does not shorten the TTLs that were set during it."""

import msgspec

from dynamo.errors import CorruptData
from dynamo.model.clock_hold import Hold
from dynamo.ports import RecordStore

META_NAME = "clock hold"


class SavedHold:
    """The hold in a node's metadata. Older releases ignore the entry."""

    def __init__(self, store: RecordStore) -> None:
        """Raises CorruptData."""
        self._store, data = store, store.get_meta(META_NAME)
        try:
            self.hold: Hold = msgspec.msgpack.decode(data, type=Hold) if data else ()
        except msgspec.DecodeError as error:
            raise CorruptData(f"cannot decode the metadata entry {META_NAME!r}: {error}") from None

    def update(self, hold: Hold) -> None:
        """Log a changed hold. It is durable no later than any write that follows."""
        if hold != self.hold:
            self.hold = hold
            self._store.put_meta(META_NAME, msgspec.msgpack.encode(hold))
