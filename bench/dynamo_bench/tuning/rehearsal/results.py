"""What a rehearsal observed, and the verdict that follows from it."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

import numpy as np

from dynamo.config import TableConfig
from dynamo.model.stale_reads import compute_interval
from dynamo.toolkit.staleness.wars import P99, find_quantile, round_figure
from dynamo_bench.tuning.rehearsal.outages import Outage
from dynamo_bench.tuning.requirements import NEVER_STALE, Requirements, StalenessLimit

Phase = Literal["before", "outage", "return"]
PHASES: tuple[Phase, ...] = ("before", "outage", "return")
JUDGED: Mapping[Phase, str] = {"outage": "in the outage", "return": "after the return"}


class Request(NamedTuple):
    at_s: float
    """When it began, counted from the start of its phase."""
    is_write: bool
    taken_ms: float
    has_failed: bool = False
    is_partial: bool = False
    missed_ms: float | None = None
    """For a stale read, the age of the oldest acknowledged write that it missed."""

    @property
    def is_stale(self) -> bool:
        return self.missed_ms is not None


@dataclass
class PhaseLog:
    requests: list[Request] = field(default_factory=list)
    keeps_failing: set[str] = field(default_factory=set)
    """`reads` or `writes`, if they failed again when repeated on a responsive machine."""
    missing: int = 0
    """Reads that succeeded without finding an item that was on all its owners."""
    lag_ms: float = 0.0
    """The slowest write to the control table."""

    def count(self) -> dict[str, int]:
        reads = [each for each in self.requests if not each.is_write]
        writes = [each for each in self.requests if each.is_write]
        return {
            "reads": len(reads),
            "writes": len(writes),
            "failed_reads": sum(each.has_failed for each in reads),
            "failed_writes": sum(each.has_failed for each in writes),
            "stale_reads": sum(each.is_stale for each in reads),
            "partial_reads": sum(each.is_partial for each in reads),
            "missing_items": self.missing,
        }

    def find_p99_ms(self, *, is_write: bool) -> float:
        served = [each for each in self.requests if not each.has_failed]
        return find_quantile(np.array([e.taken_ms for e in served if e.is_write == is_write]), P99)

    def exceeds(self, limit: StalenessLimit) -> bool:
        """Return whether the reads break the limit at 95 % confidence, allowing for lag."""
        after_ms = (limit.after_ms or 0.0) + self.lag_ms
        reads = [each for each in self.requests if not (each.is_write or each.has_failed)]
        stale = sum(each.missed_ms is not None and each.missed_ms >= after_ms for each in reads)
        return stale > 0 and compute_interval(stale / len(reads), len(reads))[0] > limit.share


@dataclass
class Observation:
    """One table through one outage. The *last writes* are those just before the kill."""

    phases: dict[Phase, PhaseLog] = field(default_factory=lambda: {at: PhaseLog() for at in PHASES})
    lost_newest: int = 0
    """Acknowledged last writes that were only on the killed nodes' disks."""
    lost_older: int = 0
    """Earlier writes that were only there."""
    lost_hinted: int = 0
    """Last writes that only killed nodes had, and that fallback nodes among them helped to
    acknowledge. That takes a network partition before the loss, which is a second failure."""
    lost_after_return: int | None = None
    """Acknowledged writes that reads missed when all disks were back; None if not examined."""
    last_reads: int = 0
    """Reads of last writes, by a client that reached only nodes which had missed them."""
    last_stale: int = 0

    def as_json(self) -> dict[str, Any]:
        phases = {
            name: {
                **log.count(),
                "keeps_failing": sorted(log.keeps_failing),
                "copy_read_p99_ms": round_figure(log.find_p99_ms(is_write=False)),
                "copy_write_p99_ms": round_figure(log.find_p99_ms(is_write=True)),
            }
            for name, log in self.phases.items()
        }
        return {name: each for name, each in vars(self).items() if name != "phases"} | phases


class Outcome(NamedTuple):
    """One table through all outages."""

    table: TableConfig
    observations: Sequence[Observation]

    def count_requests(self, phase: Phase, name: str) -> int:
        return sum(each.phases[phase].count()[name] for each in self.observations)

    def count_stale(self, phase: Phase) -> int:
        forced = sum(each.last_stale for each in self.observations) if phase == "outage" else 0
        return self.count_requests(phase, "stale_reads") + forced

    def count_lost(self, phase: Phase) -> int | None:
        """Return None if the writes were not examined."""
        if phase == "return":
            counts = [each.lost_after_return for each in self.observations]
            return None if None in counts else sum(filter(None, counts))
        return sum(each.lost_newest + each.lost_older for each in self.observations)

    def find_problems(self, requirements: Requirements) -> dict[str, str]:
        """Return what broke the requirements, by kind: `loses`, `stops` or `stale`."""
        problems: dict[str, str] = {}
        for kind, problem in self._list_problems(requirements):
            problems.setdefault(kind, problem)
        return problems

    def _list_problems(self, requirements: Requirements) -> Iterator[tuple[str, str]]:
        limit = requirements.stale
        for each in self.observations:
            newest = 0 if requirements.accepts_loss_in(self.table) else each.lost_newest
            if lost := newest + each.lost_older + (each.lost_after_return or 0):
                yield "loses", f"lost {lost} write{'s' * (lost > 1)}"
            for phase, when in JUDGED.items():
                log = each.phases[phase]
                if log.keeps_failing:
                    yield "stops", f"{' and '.join(sorted(log.keeps_failing))} failed {when}"
                elif log.missing:
                    yield "stops", f"items read as missing {when}"
                is_any_stale = each.last_stale or log.count()["stale_reads"]
                if is_any_stale if limit == NEVER_STALE else limit and log.exceeds(limit):
                    yield "stale", f"too many stale reads {when}"


class Rehearsal(NamedTuple):
    outages: Sequence[Outage]
    outcomes: Sequence[Outcome]
    """One for each table, with an observation for each outage."""
    phase_s: float
    caveats: Sequence[str] = ()
    """What the copy could not reproduce."""
