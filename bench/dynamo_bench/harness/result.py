"""A benchmark result and its JSON file format.

The fields of `traffic` and `setup` and the totals are flattened into the top level: `jq '.workload,
.n, .r, .w, .ops_per_s, .p99_ms' cells/*.json`. Latencies are measured from each operation's
scheduled start.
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
"""Operation kinds; `modify` is a read-modify-write."""
Fault = Literal["none", "node-down", "slow-node", "lossy", "zone-cut"]
"""Defined in `dynamo_bench.tuning.sweep.network_faults`."""
STEADY = (0.8, 1.25)
"""The range of `drift` that counts as steady state."""


class BadCell(ValueError):
    """A file does not contain a valid benchmark result."""


class Traffic(NamedTuple):
    workload: str
    table: str
    keys: int
    """Items written before the run."""
    value_bytes: int
    """Mean value size."""
    processes: int
    concurrency: int | None
    """Closed loop: operations in flight across all processes."""
    rate: float | None
    """Open loop: operations per second."""
    reads: str
    """Who coordinates reads: `client` or `server`."""
    warm_up_s: float
    distribution: str | None = None
    """Key distribution; None for the workload's default."""
    file: str | None = None
    """The source trace, if any."""
    speed_up: float | None = None
    """Replay speed relative to the trace."""
    duration_s: float | None = None
    """How long operations were issued; the last may finish much later."""


class Setup(NamedTuple):
    nodes: int
    n: int
    r: int
    w: int
    sloppy: bool
    durability: str | None
    """None if unknown."""
    fault: Fault = "none"
    """Active from before the warm-up."""
    delays: str = "none"
    """Name of the inter-zone delay matrix."""


class Kind(NamedTuple):
    figures: Figures
    histogram: str
    """Latencies in microseconds, for `HdrHistogram.decode`."""

    def as_json(self) -> dict[str, Any]:
        return {**self.figures.as_json(), "histogram": self.histogram}

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> "Kind":
        return cls(Figures.from_json(document), document["histogram"])


class Cell(NamedTuple):
    traffic: Traffic
    setup: Setup
    kinds: Mapping[str, Kind]
    """By operation kind, for the kinds in the workload."""
    drift: float
    """The median latency of the second half divided by that of the first."""
    sibling_share: float
    """Fraction of items read that had siblings."""
    capacity_per_s: float | None
    """Peak closed-loop throughput, if measured."""
    curve: Curve | None
    machine: Mapping[str, Any]
    ladder: tuple[Rung, ...] = ()
    """The closed-loop runs behind `capacity_per_s`."""

    @property
    def total(self) -> Figures:
        return self.stats_for(self.kinds)

    @property
    def reading(self) -> Figures:
        return self.stats_for(READING)

    @property
    def writing(self) -> Figures:
        return self.stats_for(WRITING)

    @property
    def failed_share(self) -> float:
        return self.total.failed_share

    @property
    def is_steady(self) -> bool:
        least, most = STEADY
        return least <= self.drift <= most

    def stats_for(self, names: Iterable[str]) -> Figures:
        return figures_together(self.kinds[name] for name in names if name in self.kinds)

    def as_json(self) -> dict[str, Any]:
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
    def from_json(cls, document: Mapping[str, Any]) -> "Cell":
        """Raises BadResultFile for an unsupported format version."""
        if document.get("format") != FORMAT:
            raise BadCell(f"format {document.get('format')}, not {FORMAT}")
        return cls(
            Traffic(**{name: document[name] for name in Traffic._fields if name in document}),
            Setup(*[document[name] for name in Setup._fields]),
            {name: Kind.from_json(kind) for name, kind in document["kinds"].items()},
            document["drift"],
            document["sibling_share"],
            document["capacity_per_s"],
            Curve.from_json(document["curve"]) if document["curve"] else None,
            document["machine"],
            tuple(Rung(**rung) for rung in document.get("ladder", ())),
        )

    @classmethod
    def load(cls, file: Path) -> "Cell":
        """Raises BadResultFile or OSError."""
        try:
            return cls.from_json(read_json(file))
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise BadCell(f"{file} is not a benchmark result: {error}") from error

    def save(self, file: Path) -> None:
        """Write the file atomically."""
        file.parent.mkdir(parents=True, exist_ok=True)
        unfinished = file.with_suffix(".unfinished")
        unfinished.write_text(json.dumps(self.as_json(), indent=1))
        unfinished.replace(file)


def figures_together(kinds: Iterable[Kind]) -> Figures:
    histogram, errors, seconds = histogram_of(), Counter[str](), 0.0
    for kind in kinds:
        histogram.add(HdrHistogram.decode(kind.histogram))
        errors.update(kind.figures.errors)
        seconds = kind.figures.seconds
    return figures_of(histogram, seconds, errors)


def load_cells(directory: Path) -> list[Cell]:
    """Load every JSON file in the directory, sorted by name."""
    return [Cell.load(file) for file in sorted(directory.glob("*.json"))]
