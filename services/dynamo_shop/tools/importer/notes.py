"""Remarks that apply to many lines of a file."""

from collections import Counter, defaultdict

SHOWN_LINES = 10
SHOWN_DETAILS = 100


class LineNotes:
    def __init__(self) -> None:
        self._lines: defaultdict[str, list[int]] = defaultdict(list)
        """The first lines to which each note applies, and the last one."""
        self._counts = Counter[str]()
        self._detailed: defaultdict[str, list[str]] = defaultdict(list)
        """The first messages of each note that has details."""

    def add(self, note: str, line: int, detail: str = "") -> None:
        """A note with a `detail`, such as the SKU and its prices, gets a message for each line."""
        if (lines := self._lines[note])[-1:] != [line]:
            lines[SHOWN_LINES:] = [line]
            self._counts[note] += 1
            if detail and self._counts[note] <= SHOWN_DETAILS:
                self._detailed[note].append(f"line {line}: {note}: {detail}")

    def render(self) -> list[str]:
        notes = []
        for note, lines in self._lines.items():
            if detailed := self._detailed.get(note):
                hidden = self._counts[note] - len(detailed)
                notes += detailed
                if hidden:
                    notes.append(f"{hidden:,} more line{'s' * (hidden > 1)}: {note}")
                continue
            shown = ", ".join(map(str, lines[:SHOWN_LINES]))
            hidden = self._counts[note] - SHOWN_LINES
            more = f" and {hidden:,} more" if hidden > 0 else ""
            notes.append(f"line{'s' * (len(lines) > 1)} {shown}{more}: {note}")
        return notes
