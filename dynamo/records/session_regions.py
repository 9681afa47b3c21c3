"""When a session used each region, and so which watermarks its reads need elsewhere.

A history proves by itself that a result is recent enough. A quorum does so only in the region that
took the write.

Invariant: a read relies on its quorum only if it began after its region had received all that the
session may have seen or written in another. Times are Unix seconds.

The times are stored as one more item in the session's token.

See design/regions.md#sessions-and-streams.
"""

from collections.abc import Callable
from typing import TypeAlias

import msgpack

from dynamo.model.effective_tables import NO_SLOT, RegionalTable
from dynamo.model.placements import REGIONS_MAX, list_counts
from dynamo.model.table_config import TableConfig

SKEW_MS = 500
"""How far the session's clock may be behind that of a watermark; the default `skew_ms_max`."""

HasArrived: TypeAlias = Callable[[int, int, int], bool]
"""(slot, origin's slot, wall ms) -> whether the region has the origin's writes before that time."""


class RegionVisits:
    """The last use of each region by one session, for local tables that have several."""

    def __init__(self) -> None:
        self.is_regional = False
        """Whether the session has used a cluster with regions. Only then do tokens carry this."""
        self._used_s: dict[int, float] = {}
        self._wrote_s: dict[int, float] = {}

    def record(self, table: TableConfig, now_s: float, *, is_write: bool) -> None:
        """Record a successful request to the owners that serve `table`."""
        if not isinstance(table, RegionalTable):
            return
        self.is_regional = True
        here, others = _split_slots(table)
        if others:
            self._visit(here, now_s, is_write=is_write)

    def record_unknown(self, at_s: float) -> None:
        """Record a request by a client without regions, which may have written in any."""
        self._visit(NO_SLOT, at_s, is_write=True)

    def has_moved(self, table: TableConfig) -> bool:
        """Return whether the session has used another region than the one that serves `table`."""
        here, others = _split_slots(table)
        return bool(others) and any(slot != here for slot in self._used_s)

    def covers_item(self, table: TableConfig, seen_s: float, has_arrived: HasArrived) -> bool:
        """Return whether the serving region has all that the session knew of an item at `seen_s`.

        What it read elsewhere may have been written in any region, so all of them count.
        """
        if not self.has_moved(table):
            return True
        here, others = _split_slots(table)
        left_s = max(at_s for slot, at_s in self._used_s.items() if slot != here)
        return all(has_arrived(here, slot, _to_ms(min(seen_s, left_s))) for slot in others)

    def covers_writes(self, table: TableConfig, has_arrived: HasArrived) -> bool:
        """Return whether the serving region has all of the session's own writes."""
        here, others = _split_slots(table)
        anywhere_s = self._wrote_s.get(NO_SLOT, 0.0)
        times_s = {slot: max(self._wrote_s.get(slot, 0.0), anywhere_s) for slot in others}
        return all(has_arrived(here, slot, _to_ms(at_s)) for slot, at_s in times_s.items() if at_s)

    def encode(self, evicted_s: float) -> bytes:
        """Encode the visits, with the time of the newest item that the token omits."""
        rows = [(slot, at_s, self._wrote_s.get(slot, 0.0)) for slot, at_s in self._used_s.items()]
        data: bytes = msgpack.packb((evicted_s, rows))
        return data

    def restore(self, data: bytes) -> float:
        """Undo `encode`, and return its time. Raises ValueError, TypeError, UnpackException."""
        evicted_s, rows = msgpack.unpackb(data)
        for slot, used_s, wrote_s in rows:
            if type(slot) is not int or not NO_SLOT <= slot < REGIONS_MAX:
                raise ValueError("malformed region")
            self._used_s[slot], self._wrote_s[slot] = check_time(used_s), check_time(wrote_s)
        self.is_regional = True
        return check_time(evicted_s)

    def _visit(self, slot: int, at_s: float, *, is_write: bool) -> None:
        self._used_s[slot] = max(at_s, self._used_s.get(slot, 0.0))
        if is_write:
            self._wrote_s[slot] = max(at_s, self._wrote_s.get(slot, 0.0))


def covers_other_regions(table: TableConfig, at_s: float, has_arrived: HasArrived) -> bool:
    """Return whether the serving region has every write that another acknowledged by this time."""
    here, others = _split_slots(table)
    return all(has_arrived(here, slot, _to_ms(at_s)) for slot in others)


def check_time(value: object) -> float:
    """Return a time of a token. Raises ValueError."""
    if type(value) is not float or not 0 <= value < 1 << 50:
        raise ValueError("malformed time")
    return value


def _split_slots(table: TableConfig) -> tuple[int, list[int]]:
    """Return the serving region of a local table, and its others; none for any other table."""
    if not isinstance(table, RegionalTable) or table.is_global:
        return NO_SLOT, []
    ((here, _),) = list_counts(table.serving)
    return here, [slot for slot, _ in list_counts(table.placement) if slot != here]


def _to_ms(at_s: float) -> int:
    return int(at_s * 1000) + SKEW_MS
