"""What one measurement showed, and all that one must know to judge it: a JSON document each.

    traffic   what was asked of the cluster, and how: closed loop, or by the clock
    setup     of what it was asked: N, R, W, nodes, and what was wrong with them meanwhile
    kinds     rate, latencies and errors of each kind of operation, with its whole histogram
    curve     how stale reads were
    machine   where, when, by which commit

In the document the fields of `traffic` and `setup` stand side by side, with the figures of all
operations together: `jq '.workload, .n, .r, .w, .ops_per_s, .p99_ms' cells/*.json`. Latencies count
from the moment at which an operation was meant to begin.
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Literal, NamedTuple

from hdrh.histogram import HdrHistogram

from dynamo.inputs.json_files import read_json
from dynamo_bench.harness.measure import Figures, figures_of, histogram_of
from dynamo_bench.tuning.pbs.curve import Curve
from dynamo_bench.workloads.ladder import Rung

FORMAT = 1
READING = ("read", "scan")
WRITING = ("update", "insert", "modify")
"""Kinds of operations. `modify` reads an item and writes it."""
Fault = Literal["none", "node-down", "slow-node", "lossy", "zone-cut"]
"""`dynamo_bench.tuning.sweep.network_faults` says what they are."""
STEADY = (0.8, 1.25)
"""The median latency of the second half beside that of the first; outside it was still changing."""


class BadCell(ValueError):
    """A file that is no measurement; the message says why."""


class Traffic(NamedTuple):
    """What was asked, and how."""

    workload: str
    table: str
    keys: int
    """Items that were there before."""
    value_bytes: int
    """Of an item in the mean."""
    processes: int
    """Clients."""
    concurrency: int | None
    """Of a closed loop: so many operations at a time, over all processes."""
    rate: float | None
    """Of an open loop: so many operations a second, whatever becomes of those before."""
    reads: str
    """Who asks the replicas for a read: the `client` itself, or a node (`server`)."""
    warm_up_s: float
    """Before anything was measured."""
    distribution: str | None = None
    """How items were chosen; None: as the workload has it."""
    file: str | None = None
    """Where it was taken from, if it was."""
    speed_up: float | None = None
    """Of a replay: so many times as fast as it was."""
    duration_s: float | None = None
    """For how long operations were begun; the last may end much later, or none succeed."""


class Setup(NamedTuple):
    """Of what it was asked."""

    nodes: int
    n: int
    r: int
    w: int
    sloppy: bool
    durability: str | None
    """`fsync` or `memory`; None: not known."""
    fault: Fault = "none"
    """From before the warm-up on."""
    delays: str = "none"
    """The name of the delays between zones."""


class Kind(NamedTuple):
    """All operations of one kind."""

    figures: Figures
    histogram: str
    """Of the latencies in us: `HdrHistogram.decode` reads it."""

    def as_json(self) -> dict[str, Any]:
        """Side by side."""
        return {**self.figures.as_json(), "histogram": self.histogram}

    @classmethod
    def from_json(cls, told: Mapping[str, Any]) -> "Kind":
        """The reverse."""
        return cls(Figures.from_json(told), told["histogram"])


class Cell(NamedTuple):
    """One measurement."""

    traffic: Traffic
    setup: Setup
    kinds: Mapping[str, Kind]
    """By `READING` and `WRITING`; only those that the workload has."""
    drift: float
    """The median latency of the second half divided by that of the first."""
    sibling_share: float
    """Of all items read, those with more than one value."""
    capacity_per_s: float | None
    """The most that closed loops reached just after; None: not measured."""
    curve: Curve | None
    """How stale reads were; None: not measured."""
    machine: Mapping[str, Any]
    """As `machine_facts` tells it."""
    ladder: tuple[Rung, ...] = ()
    """Those closed loops, with ever more in flight."""

    @property
    def total(self) -> Figures:
        """Of all operations."""
        return self.of(self.kinds)

    @property
    def reading(self) -> Figures:
        """Of those that only read."""
        return self.of(READING)

    @property
    def writing(self) -> Figures:
        """Of the others."""
        return self.of(WRITING)

    @property
    def failed_share(self) -> float:
        """Of all operations, those that ended in an error."""
        return self.total.failed_share

    @property
    def is_steady(self) -> bool:
        """Whether the second half was like the first."""
        least, most = STEADY
        return least <= self.drift <= most

    def of(self, names: Iterable[str]) -> Figures:
        """Of some kinds together."""
        return figures_together(self.kinds[name] for name in names if name in self.kinds)

    def as_json(self) -> dict[str, Any]:
        """The document."""
        return {
            "format": FORMAT,
            **self.traffic._asdict(),
            **self.setup._asdict(),
            **self.total.as_json(),
            "failed_share": round(self.failed_share, 6),
            "sibling_share": round(self.sibling_share, 6),
            "capacity_per_s": self.capacity_per_s,
            "ladder": [rung._asdict() for rung in self.ladder],
            "drift": round(self.drift, 3),
            "steady": self.is_steady,
            "kinds": {name: kind.as_json() for name, kind in self.kinds.items()},
            "curve": self.curve and self.curve.as_json(),
            "machine": dict(self.machine),
        }

    @classmethod
    def from_json(cls, told: Mapping[str, Any]) -> "Cell":
        """The reverse. Raises BadCell for a document of another format."""
        if told.get("format") != FORMAT:
            raise BadCell(f"format {told.get('format')}, not {FORMAT}")
        return cls(
            Traffic(**{name: told[name] for name in Traffic._fields if name in told}),
            Setup(*[told[name] for name in Setup._fields]),
            {name: Kind.from_json(kind) for name, kind in told["kinds"].items()},
            told["drift"],
            told["sibling_share"],
            told["capacity_per_s"],
            Curve.from_json(told["curve"]) if told["curve"] else None,
            told["machine"],
            tuple(Rung(**rung) for rung in told.get("ladder", ())),
        )

    @classmethod
    def load(cls, file: Path) -> "Cell":
        """Read it back. Raises BadCell, OSError."""
        try:
            return cls.from_json(read_json(file))
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise BadCell(f"{file} is no measurement: {error}") from error

    def save(self, file: Path) -> None:
        """Write it, all at once: whoever finds the file finds it whole."""
        file.parent.mkdir(parents=True, exist_ok=True)
        unfinished = file.with_suffix(".unfinished")
        unfinished.write_text(json.dumps(self.as_json(), indent=1))
        unfinished.replace(file)


def figures_together(kinds: Iterable[Kind]) -> Figures:
    """Of several kinds of one measurement."""
    histogram, errors, seconds = histogram_of(), Counter[str](), 0.0
    for kind in kinds:
        histogram.add(HdrHistogram.decode(kind.histogram))
        errors.update(kind.figures.errors)
        seconds = kind.figures.seconds
    return figures_of(histogram, seconds, errors)


def load_cells(directory: Path) -> list[Cell]:
    """All measurements of a directory, by their files' names. Raises as `Cell.load`."""
    return [Cell.load(file) for file in sorted(directory.glob("*.json"))]
