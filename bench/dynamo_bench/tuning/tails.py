"""Says whether enough measurements stand behind a p99.9.

A limit is judged by the figure either way, so that the exit status always has a verdict.
"""

from collections.abc import Iterable, Mapping, Sequence

from dynamo_bench.tuning.choices import QuorumChoice

SAMPLES_MIN = 3000
"""If none of so many requests exceeds a limit, the p99.9 is within it at 95 % confidence."""


def count_scarce(choices: Iterable[QuorumChoice], operations: Sequence[str]) -> dict[str, int]:
    """Return the operations for which some choice has too few samples, with the lowest count."""
    scarce: dict[str, int] = {}
    for choice in choices:
        for name in operations:
            count = choice.read_samples if name == "read" else choice.write_samples
            if count is not None and count < scarce.get(name, SAMPLES_MIN):
                scarce[name] = count
    return scarce


def explain_scarce(scarce: Mapping[str, int], source: str, remedy: str) -> str:
    """Return a warning if any is `scarce`. `source` is `model`, `sweep` or `trial`."""
    if not scarce:
        return ""
    counts = " and ".join(f"{count:,} {name}s" for name, count in scarce.items())
    return (
        f"The {source} has too few samples for a p99.9: {counts} per candidate, where "
        f"{SAMPLES_MIN:,} are needed. A few slow requests decide that figure; {remedy}."
    )
