"""Limits how many heap segments are being emptied at once (design/storage.md#compaction).

Repacking walks the keys in order, and a segment is freed only when its last value has moved. The
segments of small checkpoints span all keys, so an unlimited walk would need room for a second copy
of their values before it freed anything.

Invariant: the admitted segments' values fit in the budget, or there is only one such segment.
"""

from collections.abc import Callable, Iterable

SEGMENTS_MAX = 1 << 16
"""Segments that are admitted at once. Raising it: more memory; lowering it: more walks."""


class RepackBudget:
    """A segment stays admitted until it is gone, which may take a second walk."""

    def __init__(self) -> None:
        self.bytes_max = 0
        self._admitted: dict[bytes, int] = {}
        """Each segment's live bytes at its admission."""
        self._admitted_bytes = 0
        self._touched: set[bytes] = set()
        self._has_moved = self._has_refused = False

    def admit(self, segment: bytes, live_bytes: int) -> bool:
        """Return whether the values of a sparse segment may be moved now."""
        if segment not in self._admitted:
            fits = self._admitted_bytes + live_bytes <= self.bytes_max
            if self._admitted and not (fits and len(self._admitted) < SEGMENTS_MAX):
                self._has_refused = True
                return False
            self._admitted[segment] = live_bytes
            self._admitted_bytes += live_bytes
        self._touched.add(segment)
        self._has_moved = True
        return True

    def release(self, exists: Callable[[bytes], bool], *, checks_all: bool) -> None:
        """Free the budget of the segments that the last step has emptied, or of all empty ones."""
        checked: Iterable[bytes] = [*self._admitted] if checks_all else self._touched
        for segment in checked:
            if not exists(segment):
                self._admitted_bytes -= self._admitted.pop(segment)
        self._touched = set()

    def end_walk(self) -> bool:
        """Return whether another walk would continue the work of this one."""
        is_unfinished = self._has_moved and self._has_refused
        if not is_unfinished:
            self._admitted, self._admitted_bytes, self._touched = {}, 0, set()
        self._has_moved = self._has_refused = False
        return is_unfinished
