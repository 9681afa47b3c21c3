"""The totals and the verdict of `make sim`."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import groupby

from scenarios.cluster_simulation.seeds import Result

FULL_RUN_SEEDS = 500
"""From this many seeds on, chance does not explain why something was never exercised."""


class Summary:
    def __init__(self, required: Sequence[str]) -> None:
        self._counts = Counter(dict.fromkeys(required, 0))
        self.seeds = 0
        self.failed: list[int] = []

    def add(self, result: Result) -> None:
        self.seeds += 1
        self._counts.update(result.counts)
        if result.violation:
            self.failed.append(result.seed)

    @property
    def missing(self) -> list[str]:
        """What is required, but was never exercised."""
        return [name for name, count in self._counts.items() if not count]

    @property
    def has_gaps(self) -> bool:
        return self.seeds >= FULL_RUN_SEEDS and bool(self.missing)

    def format_lines(self) -> Iterator[str]:
        rows = sorted((*name.split(": ", 1), count) for name, count in self._counts.items())
        for topic, group in groupby(rows, lambda row: row[0]):
            yield f"{topic}: " + ", ".join(f"{detail} {count:,}" for _, detail, count in group)
        if self.has_gaps:
            yield from (f"FAILED, never exercised: {name}" for name in self.missing)
        elif self.missing:
            yield f"{len(self.missing)} counts are 0, which fails a run of {FULL_RUN_SEEDS} seeds."
        failed = f": {', '.join(map(str, sorted(self.failed)))}" if self.failed else ""
        yield f"{self.seeds} seeds, {len(self.failed)} failed{failed}."
