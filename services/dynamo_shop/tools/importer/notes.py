"""Remarks that apply to many lines of a file."""

from collections import Counter, defaultdict

SHOWN_LINES = 10


class LineNotes:
    def __init__(self) -> None:
        self._lines: defaultdict[str, list[int]] = defaultdict(list)
        """The first lines to which each note applies, and the last one."""
        self._counts = Counter[str]()

    def add(self, note: str, line: int) -> None:
        if (lines := self._lines[note])[-1:] != [line]:
            lines[SHOWN_LINES:] = [line]
            self._counts[note] += 1

    def render(self) -> list[str]:
        notes = []
        for note, lines in self._lines.items():
            shown = ", ".join(map(str, lines[:SHOWN_LINES]))
            hidden = self._counts[note] - SHOWN_LINES
            more = f" and {hidden:,} more" if hidden > 0 else ""
            notes.append(f"line{'s' * (len(lines) > 1)} {shown}{more}: {note}")
        return notes
