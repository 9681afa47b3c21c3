"""Save the older history of change streams in parts, so that a restart keeps all of it.

    groups   |── part ──|── part ──|─ part ─|──── tail ────|
             since                          saved with the checkpoint's position

Invariant: a part describes synced groups, whose numbers are never reused, so it is true whenever it
is found. A checkpoint writes new parts only to slots that the last one does not use, and clears
the others in its final transaction. A crash therefore leaves the last checkpoint's parts whole.
"""

from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Any, NamedTuple, Protocol

import msgpack

from dynamo.errors import CorruptData

PART_PREFIX = "change history "
PART_BYTES = 256 << 10
"""About the size of a part, which is one transaction. Raising it: fewer syncs, longer stalls."""

Encoders = dict[str, Callable[[], bytes]]
"""Functions that encode node metadata, by name. They may run in a thread."""


class History(Protocol):
    """What is retained of each log group since some point."""

    since: int
    """The first group."""

    def find_tail(self) -> int:
        """Return the first group that is saved with the checkpoint's position."""

    def cut(self, first: int, end: int, size: int) -> tuple[int, Any]:
        """Copy about `size` bytes of the groups in [first, end). Return their end, and the copy."""

    def prepend(self, first: int, copies: list[Any]) -> None:
        """Restore consecutive copies, which reach from group `first` to `since`."""


class Part(NamedTuple):
    slot: int
    history: int
    first: int
    end: int
    version: int = 0


class SavedHistory:
    """Tracks which parts are in the table."""

    def __init__(self) -> None:
        self._parts: list[Part] = []
        """The last checkpoint's parts, oldest first."""
        self._planned: list[Part] = []
        self._filled: set[int] = set()
        """The slots that may hold anything."""
        self._version = 0

    def load(self, histories: dict[int, History], read: Callable[[str], bytes | None]) -> None:
        """Extend each history, whose tail is loaded, up to the first part that is missing."""
        found: dict[tuple[int, int], tuple[Part, Any]] = {}
        for slot in count():
            try:
                data = read(_name(slot))
            except CorruptData:
                self._filled.add(slot)
                continue
            if data is None:
                break
            if data:
                index, first, end, copy = msgpack.unpackb(data)
                found[index, end] = Part(slot, index, first, end), copy
                self._filled.add(slot)
        for index, history in histories.items():
            first, chain = history.since, []
            while (previous := found.get((index, first))) is not None:
                chain.append(previous)
                first = previous[0].first
            chain.reverse()
            history.prepend(first, [copy for _, copy in chain])
            self._parts += [part for part, _ in chain]

    def outdate(self) -> None:
        """Make the next plan replace every part, because the histories have forgotten some keys."""
        self._version += 1

    def plan(self, histories: dict[int, History]) -> tuple[Encoders, Encoders]:
        """Return the parts to write before the next checkpoint's final transaction, and the slots
        to clear in it. Without histories, all are cleared."""
        taken = {part.slot for part in self._parts}
        free = (slot for slot in count() if slot not in taken)
        parts: list[Part] = []
        written: Encoders = {}
        for index, history in histories.items():
            first, tail = history.since, history.find_tail()
            own = [
                each
                for each in self._parts
                if (each.history, each.version) == (index, self._version)
            ]
            own = [each for each in own if first < each.end <= tail]
            if own and own[-1].end < tail:
                own.pop()  # it may be short, and frequent checkpoints would add many such
            parts += own
            first = own[-1].end if own else first
            while first < tail:
                end, copy = history.cut(first, tail, PART_BYTES)
                parts.append(Part(next(free), index, first, end, self._version))
                written[_name(parts[-1].slot)] = partial(msgpack.packb, (index, first, end, copy))
                first = end
        used = {part.slot for part in parts}
        self._filled |= used
        self._planned = parts
        return written, {_name(slot): bytes for slot in self._filled - used}

    def commit(self) -> None:
        """Note that the checkpoint of the last plan is complete."""
        self._parts, self._filled = self._planned, {part.slot for part in self._planned}


def _name(slot: int) -> str:
    return f"{PART_PREFIX}{slot}"
