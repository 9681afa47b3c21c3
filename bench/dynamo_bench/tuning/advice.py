"""Ranks quorum configurations and describes their trade-offs."""

from collections.abc import Iterator, Mapping, Sequence
from math import hypot
from typing import Any, NamedTuple

from rich.table import Table
from rich.text import Text

from dynamo.model.pr import DEFAULT_PR
from dynamo.toolkit.staleness.wars import round_figure
from dynamo.util.quantities import format_decimal, format_percentage
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.tuning.choices import USUAL_N, QuorumChoice
from dynamo_bench.tuning.entries import format_entry
from dynamo_bench.tuning.pbs.report import format_figure
from dynamo_bench.tuning.requirements import Requirements, ToleranceCheck, find_unmet
from dynamo_bench.tuning.traffic import TrafficSummary

NOTHING_QUALIFIES = "No configuration meets all requirements."
RANKING_ORDER = (
    "The recommendation comes first, then measured before modelled settings, each by p99. "
    "An N above the usual one must be faster in proportion. "
    "Without --survive, W=1 comes last. Rows without a number miss a requirement."
)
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
            "pr": choice.pr,
            "read_p99_ms": round_figure(round(choice.read_p99_ms, 3)),
            "write_p99_ms": round_figure(round(choice.write_p99_ms, 3)),
            "read_p999_ms": round_figure(round(choice.read_p999_ms, 3)),
            "write_p999_ms": round_figure(round(choice.write_p999_ms, 3)),
            "measured": choice.source != "model",
            "source": choice.describe_source(),
            "lacks": self.lacks,
            "gives_up": self.gives_up,
        }


def rank_choices(
    choices: Sequence[QuorumChoice],
    requirements: Requirements,
    traffic: TrafficSummary,
    check: ToleranceCheck | None = None,
    usual_n: int = USUAL_N,
) -> list[Advice]:
    """Sort by the number of unmet requirements, then `QuorumChoice.weigh_cost`, then N.

    Unless a failure to survive is given, W=1 comes after the rest.
    """

    def sort_key(advice: Advice) -> tuple[int, bool, float, int]:
        choice = advice.choice
        is_risky = choice.w == 1 and requirements.tolerance is None
        return len(advice.lacks), is_risky, choice.weigh_cost(traffic.read_share, usual_n), choice.n

    return sorted(
        (
            Advice(
                each,
                tuple(find_unmet(each, requirements, traffic, check)),
                tuple(describe_tradeoffs(each, choices)),
            )
            for each in choices
        ),
        key=sort_key,
    )


def is_too_close(one: QuorumChoice, other: QuorumChoice, read_share: float) -> bool:
    """Return whether the difference in weighted p99 lies within its sampling error.

    Equal figures come from the same samples, so their errors cancel.
    """
    errors = []
    if read_share > 0 and one.read_p99_ms != other.read_p99_ms:
        errors += [read_share * each.read_error_ms for each in (one, other)]
    if read_share < 1 and one.write_p99_ms != other.write_p99_ms:
        errors += [(1 - read_share) * each.write_error_ms for each in (one, other)]
    return abs(one.weigh_p99_ms(read_share) - other.weigh_p99_ms(read_share)) < hypot(*errors)


def build_ranking_table(ranking: Sequence[Advice], tails: Sequence[str] = ()) -> Table:
    """`tails` has the operations whose p99.9 is shown too."""
    has_pr = any(each.choice.allows_partial_reads for each in ranking)
    figures = numeric_columns("", "N", "R", "W", *["PR"] * has_pr, "sloppy")
    figures += numeric_columns("read\np99 ms", "write\np99 ms")
    figures += numeric_columns(*(f"{name}\np99.9 ms" for name in tails))
    table = Table(*figures, "from", "trade-offs", caption=RANKING_ORDER)
    for rank, (choice, lacks, gives_up) in enumerate(ranking, 1):
        table.add_row(
            "" if lacks else str(rank),
            *map(str, choice[:3]),
            *[_format_pr(choice)] * has_pr,
            "false" if choice.is_strict else "true",
            format_figure(choice.read_p99_ms, ",.2f"),
            format_figure(choice.write_p99_ms, ",.2f"),
            *(format_figure(choice.get_p999_ms(name), ",.2f") for name in tails),
            choice.describe_source(),
            Text(f"no: {'; '.join(lacks)}", "red") if lacks else "; ".join(gives_up),
        )
    return table


def _format_pr(choice: QuorumChoice) -> str:
    if choice.is_strict:
        return "–"
    return str(choice.r if choice.pr is None else choice.pr)


def describe_tradeoffs(
    choice: QuorumChoice, others: Sequence[QuorumChoice], staleness: str | None = None
) -> Iterator[str]:
    """`staleness` replaces the choice's own figure."""
    n, r, w = choice.n, choice.r, choice.w
    if staleness:
        yield staleness
    elif staleness is None and r + w <= n and choice.stale_after(0) > FRESH:
        fresh_ms = next((age for age, share in choice.stale if share <= FRESH), None)
        until = "" if fresh_ms is None else f", 0.1 % after {format_decimal(fresh_ms)} ms"
        share = format_percentage(choice.stale_after(0), 1)
        yield f"{share} of reads right after a write miss it{until}"
    fastest_ms = min(other.read_p99_ms for other in others)
    if choice.read_p99_ms > MUCH_SLOWER * fastest_ms:
        extra_ms = choice.read_p99_ms - fastest_ms
        yield f"reads take {format_decimal(extra_ms)} ms longer than the fastest"
    fastest_ms = min(other.write_p99_ms for other in others)
    if choice.write_p99_ms > MUCH_SLOWER * fastest_ms:
        yield f"writes take {format_decimal(choice.write_p99_ms - fastest_ms)} ms longer"
    if w == 1:
        yield "one disk failure can lose an acknowledged write"
    if max(r, w) > 1:
        what = "reads and writes" if r == w else "reads" if r > w else "writes"
        yield f"{what} need {max(r, w)} of the {n} copies"
    if choice.is_strict:
        yield "no fallback nodes (sloppy: false)"
    elif choice.allows_partial_reads:
        yield "a read with fewer than R owners succeeds, but can miss writes"
    elif r + w > n:
        yield "a read can miss a write that went to fallback nodes"
    if (fewest := min(other.n for other in others)) < n:
        yield f"{format_decimal(n / fewest, 2)} times the disk of N={fewest}"


def format_table_config(
    choice: QuorumChoice, table: str, entry: Mapping[str, Any] | None = None
) -> str:
    """Return the table's entry for cluster.yml; `entry` is its present one."""
    chosen: dict[str, Any] = {
        "n": choice.n,
        "r": choice.r,
        "w": choice.w,
        "sloppy": not choice.is_strict,
    }
    if choice.allows_partial_reads and choice.pr != (entry or {}).get("pr", DEFAULT_PR):
        chosen["pr"] = choice.pr
    return format_entry(table, chosen, entry)
