"""Ranks quorum configurations and describes their trade-offs."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from dynamo_bench.tuning.choices import QuorumChoice
from dynamo_bench.tuning.requirements import Requirements, find_unmet
from dynamo_bench.tuning.traffic import TrafficSummary

MUCH_SLOWER = 1.1
"""Latencies within this factor of the fastest are treated as noise."""
FRESH = 0.001
"""Stale fractions below this are not reported."""


class Advice(NamedTuple):
    choice: QuorumChoice
    lacks: tuple[str, ...]
    """Unmet requirements; empty if the configuration qualifies."""
    gives_up: tuple[str, ...]

    def as_json(self) -> dict[str, Any]:
        choice = self.choice
        return {
            **{name: getattr(choice, name) for name in ("n", "r", "w")},
            "sloppy": not choice.is_strict,
            "read_p99_ms": round(choice.read_p99_ms, 3),
            "write_p99_ms": round(choice.write_p99_ms, 3),
            "lacks": self.lacks,
            "gives_up": self.gives_up,
        }


def rank_choices(
    choices: Sequence[QuorumChoice], requirements: Requirements, traffic: TrafficSummary
) -> list[Advice]:
    """Sort by the number of unmet requirements, then traffic-weighted p99, then N."""

    def sort_key(advice: Advice) -> tuple[int, float, int]:
        choice, share = advice.choice, traffic.read_share
        latency_ms = share * choice.read_p99_ms + (1 - share) * choice.write_p99_ms
        return len(advice.lacks), latency_ms, choice.n

    return sorted(
        (
            Advice(
                each,
                tuple(find_unmet(each, requirements, traffic)),
                tuple(describe_tradeoffs(each, choices)),
            )
            for each in choices
        ),
        key=sort_key,
    )


def describe_tradeoffs(choice: QuorumChoice, others: Sequence[QuorumChoice]) -> Iterator[str]:
    n, r, w = choice.n, choice.r, choice.w
    if r + w <= n and choice.stale_after(0) > FRESH:
        fresh_ms = next((age for age, share in choice.stale if share <= FRESH), None)
        until = "" if fresh_ms is None else f", 0.1 % after {fresh_ms:.3g} ms"
        yield f"{choice.stale_after(0):.1%} of reads right after a write miss it{until}"
    fastest_ms = min(other.read_p99_ms for other in others)
    if choice.read_p99_ms > MUCH_SLOWER * fastest_ms:
        yield f"reads take {choice.read_p99_ms - fastest_ms:.3g} ms longer than the fastest"
    fastest_ms = min(other.write_p99_ms for other in others)
    if choice.write_p99_ms > MUCH_SLOWER * fastest_ms:
        yield f"writes take {choice.write_p99_ms - fastest_ms:.3g} ms longer"
    if w == 1:
        yield "one disk failure can lose an acknowledged write"
    if max(r, w) > 1:
        what = "reads and writes" if r == w else "reads" if r > w else "writes"
        yield f"{what} need {max(r, w)} of the {n} copies"
    if choice.is_strict:
        yield "no fallback nodes (sloppy: false)"
    if (fewest := min(other.n for other in others)) < n:
        yield f"{n / fewest:.2g} times the disk of N={fewest}"


def format_table_config(choice: QuorumChoice, table: str) -> str:
    """Return the table definition for cluster.yml."""
    quorums = f"n: {choice.n}, r: {choice.r}, w: {choice.w}"
    sloppy = "false" if choice.is_strict else "true"
    return f"tables:\n  {table}: {{id: 1, {quorums}, conflict_rule: siblings, sloppy: {sloppy}}}\n"
