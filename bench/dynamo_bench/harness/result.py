"""A benchmark result and its JSON file format.

The fields of `traffic` and `setup` and the totals are flattened into the top level of the file.
Latencies are measured from each operation's scheduled start.

- `ops_per_s`, `p50_ms`, `p99_ms`, `p999_ms`, `operations`, `seconds`, `errors`, `failed_share`:
  Totals
- `kinds`: Statistics per operation kind, with an encoded HdrHistogram in µs
- `workload`, `table`, `keys`, `value_bytes`, `processes`, `concurrency`, `rate`, `speed_up`,
  `distribution`, `file`, `reads`, `warm_up_s`, `duration_s`: Load
- `nodes`, `n`, `r`, `w`, `sloppy`, `durability`, `fault`, `delays`: Cluster
- `sibling_share`: Fraction of items read that had siblings
- `drift`, `steady`: Median latency of the second half over the first, and whether it is near 1
- `capacity_per_s`, `ladder`, `curve`: Sweeps only: the peak throughput, the closed-loop runs that
  found it, and the measured and predicted staleness
- `machine`: CPU, cores, load, date, version and commit
"""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Literal, NamedTuple

from dynamo.toolkit.inputs.json_files import read_json
from dynamo_bench.harness.histogram import LatencyHistogram
from dynamo_bench.harness.ladder import LoadStep
from dynamo_bench.harness.measure import LatencyStats, build_histogram, summarize_histogram
from dynamo_bench.harness.staleness_curve import StalenessCurve

FORMAT = 1
READING = ("read", "scan")
WRITING = ("update", "insert", "modify", "delete")
"""Operation kinds; `modify` is a read-modify-write."""
Fault = Literal["none", "node-down", "slow-node", "lossy", "zone-cut"]
"""Defined in `dynamo_bench.tuning.sweep.network_faults`."""
STEADY = (0.8, 1.25)
"""The range of `drift` that counts as steady state."""


class BadResultFile(ValueError):
    """A file does not contain a valid benchmark result."""


class LoadSettings(NamedTuple):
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


class ClusterSetup(NamedTuple):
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


class OperationStats(NamedTuple):
    stats: LatencyStats
    histogram: str
    """Latencies in microseconds, in HdrHistogram's compressed format."""

    def as_json(self) -> dict[str, Any]:
        return {**self.stats.as_json(), "histogram": self.histogram}

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> OperationStats:
        LatencyHistogram.decode(document["histogram"])  # Fail now, while the file can be named.
        return cls(LatencyStats.from_json(document), document["histogram"])


class BenchResult(NamedTuple):
    traffic: LoadSettings
    setup: ClusterSetup
    kinds: Mapping[str, OperationStats]
    """By operation kind, for the kinds in the workload."""
    drift: float
    """The median latency of the second half divided by that of the first."""
    sibling_share: float
    """Fraction of items read that had siblings."""
    capacity_per_s: float | None
    """Peak closed-loop throughput, if measured."""
    curve: StalenessCurve | None
    machine: Mapping[str, Any]
    ladder: tuple[LoadStep, ...] = ()
    """The closed-loop runs behind `capacity_per_s`."""

    @property
    def total(self) -> LatencyStats:
        return self.stats_for(self.kinds)

    @property
    def reading(self) -> LatencyStats:
        return self.stats_for(READING)

    @property
    def writing(self) -> LatencyStats:
        return self.stats_for(WRITING)

    @property
    def failed_share(self) -> float:
        return self.total.failed_share

    @property
    def is_steady(self) -> bool:
        least, most = STEADY
        return least <= round(self.drift, 3) <= most  # as saved, so that a loaded result agrees

    def stats_for(self, names: Iterable[str]) -> LatencyStats:
        return merge_stats(self.kinds[name] for name in names if name in self.kinds)

    def as_json(self) -> dict[str, Any]:
        return {
            "format": FORMAT,
            **self.traffic._asdict(),
            **self.setup._asdict(),
            **self.total.as_json(),
            "failed_share": round(self.failed_share, 6),
            "sibling_share": round(self.sibling_share, 6),
            "capacity_per_s": self.capacity_per_s,
            "ladder": [load_step._asdict() for load_step in self.ladder],
            "drift": round(self.drift, 3),
            "steady": self.is_steady,
            "kinds": {name: kind.as_json() for name, kind in self.kinds.items()},
            "curve": self.curve and self.curve.as_json(),
            "machine": dict(self.machine),
        }

    @classmethod
    def from_json(cls, document: Mapping[str, Any]) -> BenchResult:
        """Raises BadResultFile for an unsupported format version."""
        if document.get("format") != FORMAT:
            raise BadResultFile(f"format {document.get('format')}, not {FORMAT}")
        return cls(
            LoadSettings(
                **{name: document[name] for name in LoadSettings._fields if name in document}
            ),
            ClusterSetup(*[document[name] for name in ClusterSetup._fields]),
            {name: OperationStats.from_json(kind) for name, kind in document["kinds"].items()},
            document["drift"],
            document["sibling_share"],
            document["capacity_per_s"],
            StalenessCurve.from_json(document["curve"]) if document["curve"] else None,
            document["machine"],
            tuple(LoadStep(**load_step) for load_step in document.get("ladder", ())),
        )

    @classmethod
    def load(cls, file: Path) -> BenchResult:
        """Raises BadResultFile or OSError."""
        try:
            return cls.from_json(read_json(file))
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise BadResultFile(
                f"{file} is not a benchmark result: {error}; rerun the benchmark"
            ) from error

    def save(self, file: Path) -> None:
        """Write the file atomically."""
        file.parent.mkdir(parents=True, exist_ok=True)
        unfinished = file.with_suffix(".unfinished")
        unfinished.write_text(json.dumps(self.as_json(), indent=1))
        unfinished.replace(file)


def merge_stats(kinds: Iterable[OperationStats]) -> LatencyStats:
    histogram, errors, seconds = build_histogram(), Counter[str](), 0.0
    for kind in kinds:
        histogram.add(LatencyHistogram.decode(kind.histogram))
        errors.update(kind.stats.errors)
        seconds = kind.stats.seconds
    return summarize_histogram(histogram, seconds, errors)


def load_results(directory: Path) -> list[BenchResult]:
    """Load every JSON file in the directory, sorted by name."""
    return [BenchResult.load(file) for file in sorted(directory.glob("*.json"))]
