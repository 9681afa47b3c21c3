"""Ranks choices, says what each gives up, and writes it down for cluster.yml."""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from dynamo_bench.tuning.choices import Choice
from dynamo_bench.tuning.requirements import Wants, lacks
from dynamo_bench.tuning.traffic import Traffic

MUCH_SLOWER = 1.1
"""Times the quickest: below it chance decides who is."""
FRESH = 0.001
"""A share of stale reads below which one speaks of none."""


class Advice(NamedTuple):
    """One choice for somebody who wants something."""

    choice: Choice
    lacks: tuple[str, ...]
    """What is wanted and not given; empty: it is one of those to take."""
    gives_up: tuple[str, ...]

    def as_json(self) -> dict[str, Any]:
        """For machines."""
        choice = self.choice
        return {
            **{name: getattr(choice, name) for name in ("n", "r", "w")},
            "sloppy": not choice.is_strict,
            "read_p99_ms": round(choice.read_p99_ms, 3),
            "write_p99_ms": round(choice.write_p99_ms, 3),
            "lacks": self.lacks,
            "gives_up": self.gives_up,
        }


def ranked(choices: Sequence[Choice], wants: Wants, traffic: Traffic) -> list[Advice]:
    """First those that do all that is wanted; among these the quickest: by the 99th percentiles of
    reads and writes, as often as there are of either. Of equal ones that with fewer copies."""

    def place(advice: Advice) -> tuple[int, float, int]:
        choice, share = advice.choice, traffic.read_share
        slow_ms = share * choice.read_p99_ms + (1 - share) * choice.write_p99_ms
        return len(advice.lacks), slow_ms, choice.n

    return sorted(
        (
            Advice(each, tuple(lacks(each, wants, traffic)), tuple(gives_up(each, choices)))
            for each in choices
        ),
        key=place,
    )


def gives_up(choice: Choice, others: Sequence[Choice]) -> Iterator[str]:
    """What another choice would do better."""
    n, r, w = choice.n, choice.r, choice.w
    if r + w <= n and choice.stale_after(0) > FRESH:
        fresh_ms = next((age for age, share in choice.stale if share <= FRESH), None)
        until = "" if fresh_ms is None else f", 0.1 % after {fresh_ms:.3g} ms"
        yield f"{choice.stale_after(0):.1%} of reads right after a write miss it{until}"
    quick_ms = min(other.read_p99_ms for other in others)
    if choice.read_p99_ms > MUCH_SLOWER * quick_ms:
        yield f"reads take {choice.read_p99_ms - quick_ms:.3g} ms longer than they might"
    quick_ms = min(other.write_p99_ms for other in others)
    if choice.write_p99_ms > MUCH_SLOWER * quick_ms:
        yield f"writes take {choice.write_p99_ms - quick_ms:.3g} ms longer"
    if w == 1:
        yield "a write is lost with the one disk that has it at first"
    if max(r, w) > 1:
        what = "reads and writes" if r == w else "reads" if r > w else "writes"
        yield f"{what} need {max(r, w)} of the {n} copies"
    if choice.is_strict:
        yield "no node stands in for an owner (sloppy: false)"
    if (fewest := min(other.n for other in others)) < n:
        yield f"{n / fewest:.2g} times the disk of N={fewest}"


def section(choice: Choice, table: str) -> str:
    """The table in cluster.yml."""
    quorums = f"n: {choice.n}, r: {choice.r}, w: {choice.w}"
    sloppy = "false" if choice.is_strict else "true"
    return f"tables:\n  {table}: {{id: 1, {quorums}, conflict_rule: siblings, sloppy: {sloppy}}}\n"
