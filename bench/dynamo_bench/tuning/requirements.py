"""Parses and checks the requirements given to `tune`.

--read-p99 10ms   --write-p999 300ms   --stale 0.1%@100ms   --survive 1-node
"""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from math import ceil, inf, isnan
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.util.durations import parse_ms
from dynamo.util.quantities import format_decimal, format_percentage
from dynamo_bench.harness.names import ZONES
from dynamo_bench.tuning.choices import QuorumChoice
from dynamo_bench.tuning.traffic import TrafficSummary

UNITS = ("node", "host", "zone", "region")
FAULT_OF = {"node": "node-down", "host": "node-down", "zone": "zone-cut"}
FAILED_MAX = 0.001
"""A configuration tolerates a fault if at most this fraction of operations fails."""
UNBOUNDED = "no bound on staleness after the loss"
"""What settings lack if they can be stale, and the model does not cover a loss to survive."""
CAN_BE_STALE = "only strict quorums with R + W > N are never stale"


class BadRequirement(ValueError):
    """A requirement cannot be parsed."""


class StalenessLimit(NamedTuple):
    """At most this share of reads may miss a write."""

    share: float
    after_ms: float | None
    """Time since the write; None applies the limit to all reads of the trace."""

    def find_share(self, choice: QuorumChoice, traffic: TrafficSummary) -> float:
        """Return the share of stale reads that the limit applies to."""
        return traffic.stale(choice) if self.after_ms is None else choice.stale_after(self.after_ms)

    def describe_age(self) -> str:
        return "" if self.after_ms is None else f"after {format_decimal(self.after_ms, 6)} ms"


NEVER_STALE = StalenessLimit(0.0, 0.0)
"""No measurement or model can confirm this limit; only strict quorums meet it."""


class FaultTolerance(NamedTuple):
    nodes_or_zones: int
    unit: str
    """One of `UNITS`."""

    def describe(self) -> str:
        return f"{self.nodes_or_zones} {self.unit}{'s' * (self.nodes_or_zones != 1)}"


ToleranceCheck = Callable[[QuorumChoice, FaultTolerance], Iterable[str]]
"""Lists the problems that a configuration has with a failure."""


class Requirements(NamedTuple):
    """None means unconstrained."""

    read_p99_ms: float | None = None
    write_p99_ms: float | None = None
    stale: StalenessLimit | None = None
    tolerance: FaultTolerance | None = None
    rpo_ms: float | None = None
    """The most recent writes that the loss of a region may take."""
    read_p999_ms: float | None = None
    write_p999_ms: float | None = None
    accepts_loss: bool = False
    """Whether the failure may take the newest writes, as long as the table stays available."""

    def accepts_loss_in(self, table: TableConfig) -> bool:
        """A local table replicates to other regions later; `--rpo` bounds what a region takes."""
        is_region = self.tolerance is not None and self.tolerance.unit == "region"
        return self.accepts_loss or (is_region and not table.is_global)

    @property
    def tail_limits_ms(self) -> dict[str, float]:
        """The limits on the p99.9, for those of `read` and `write` that have one."""
        limits = {"read": self.read_p999_ms, "write": self.write_p999_ms}
        return {name: ms for name, ms in limits.items() if ms is not None}

    @property
    def limits_staleness_in_loss(self) -> bool:
        return bool(self.stale and self.tolerance and self.tolerance.nodes_or_zones)

    def waive_staleness(self) -> Requirements:
        """Return them with a staleness limit that everything meets, for a caller that judges it."""
        return self._replace(stale=self.stale and self.stale._replace(share=inf))

    def describe(self) -> list[str]:
        limits = {
            "read p99": self.read_p99_ms,
            "read p99.9": self.read_p999_ms,
            "write p99": self.write_p99_ms,
            "write p99.9": self.write_p999_ms,
            "RPO": self.rpo_ms,
        }
        parts = [
            f"{name} at most {format_decimal(ms, 6)} ms"
            for name, ms in limits.items()
            if ms is not None
        ]
        if self.stale == NEVER_STALE:
            parts.append("no stale reads")
        elif self.stale:
            share, after_ms = self.stale
            when = "" if after_ms is None else f" {format_decimal(after_ms, 6)} ms after a write"
            parts.append(f"at most {format_decimal(100 * share, 6)}% of reads stale{when}")
        if self.tolerance:
            goal = "stay available without" if self.accepts_loss else "survive"
            parts.append(f"{goal} {self.tolerance.describe()}")
        return parts


def parse_duration_ms(text: str) -> float:
    """Parse `10ms` or `1.5s`."""
    if (ms := 0.0 if text == "0" else parse_ms(text)) is None:
        raise BadRequirement(f"{text!r} is not a duration such as 10ms or 1.5s")
    return ms


def parse_staleness(text: str) -> StalenessLimit:
    """Parse `0.1%@100ms` or `0.1%`. `0%` applies from the moment of the write."""
    share, at, after = text.partition("@")
    try:
        if share.endswith("%") and 0 <= float(share[:-1]) <= 100:
            limit = StalenessLimit(
                float(share[:-1]) / 100, parse_duration_ms(after) if at else None
            )
            return limit if at or limit.share else NEVER_STALE
    except ValueError:
        pass
    raise BadRequirement(f"{text!r} is not a staleness limit such as 0.1%@100ms")


def parse_tolerance(text: str) -> FaultTolerance:
    """Parse `1-node`, `2-nodes`, `1-host`, `1-zone` or `1-region`."""
    match = re.fullmatch(r"(\d+)-(node|host|zone|region)s?", text)
    if not match:
        raise BadRequirement(
            f"{text!r} is not a failure such as 1-node, 2-nodes, 1-host, 1-zone or 1-region"
        )
    return FaultTolerance(int(match[1]), match[2])


def find_unmet(
    choice: QuorumChoice,
    requirements: Requirements,
    traffic: TrafficSummary,
    check: ToleranceCheck | None = None,
) -> Iterator[str]:
    """Without `check`, each node is taken to have its own host, in one of three zones."""
    if requirements == Requirements() and choice.w == 1:
        yield "writes may be lost with 1 node"
    if (failed := choice.failed.get("none", 0.0)) > FAILED_MAX:
        yield f"{format_percentage(failed, 1)} fail"  # failures are absent from the latencies
    for what, actual_ms, limit_ms in (
        ("read", choice.read_p99_ms, requirements.read_p99_ms),
        ("write", choice.write_p99_ms, requirements.write_p99_ms),
    ):
        if isnan(actual_ms):
            yield f"no {what} succeeds"
        elif limit_ms is not None and actual_ms > limit_ms:
            yield f"{what} p99 {format_decimal(actual_ms)} ms"
    yield from find_slow_tails(choice, requirements)
    if requirements.stale:
        share = requirements.stale.find_share(choice, traffic)
        if share > requirements.stale.share:
            yield f"{format_percentage(share, 2)} stale {requirements.stale.describe_age()}".strip()
        elif requirements.stale == NEVER_STALE and not choice.is_never_stale:
            yield CAN_BE_STALE
    if requirements.tolerance:
        assumed = partial(check_assumed_zones, accepts_loss=requirements.accepts_loss)
        yield from (check or assumed)(choice, requirements.tolerance)


def find_slow_tails(choice: QuorumChoice, requirements: Requirements) -> Iterator[str]:
    """Yield the unmet limits on the p99.9."""
    for name, limit_ms in requirements.tail_limits_ms.items():
        if (actual_ms := choice.get_p999_ms(name)) > limit_ms:
            yield f"{name} p99.9 {format_decimal(actual_ms)} ms"


def check_assumed_zones(
    choice: QuorumChoice, tolerance: FaultTolerance, *, accepts_loss: bool = False
) -> Iterator[str]:
    """Yield the problems of losing some nodes or zones, if there are no fallback nodes."""
    (count, unit), outage = tolerance, tolerance.describe()
    lost = count * ceil(choice.n / ZONES) if unit == "zone" else count
    if (choice.n if accepts_loss else choice.w) <= lost:
        yield f"writes may be lost with {outage}"
    if measured := [*find_measured_failure(choice, tolerance)]:
        yield from measured
    elif choice.n - lost < max(choice.r, choice.w):
        yield f"stops without {outage}"


def find_measured_failure(choice: QuorumChoice, tolerance: FaultTolerance) -> Iterator[str]:
    """Yield the share of requests that failed in a sweep with this fault, if it is too high."""
    fault = FAULT_OF.get(tolerance.unit, "") if tolerance.nodes_or_zones == 1 else ""
    if (failed := choice.failed.get(fault, 0.0)) > FAILED_MAX:
        yield f"{format_percentage(failed, 1)} fail without {tolerance.describe()}"
