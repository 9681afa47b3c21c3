"""The round runner of every comparison.

Rounds alternate between the given order and its reverse (A B, B A, ...), so a drift in the
machine's speed, or work that one measurement leaves to the next, favours no side.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping, Sequence
from statistics import median


async def run_rounds[Step: Hashable, Sample](
    rounds: int,
    steps: Iterable[Step],
    measure: Callable[[Step], Awaitable[Sample]],
    *,
    log: Callable[[str], None] = lambda line: None,
    describe: Callable[[Step], str] = str,
    settle_s: float = 0.0,
) -> dict[Step, list[Sample]]:
    """Measure every step once per round, and return each step's samples in round order.

    List the steps that are compared with each other side by side. `settle_s` is a pause before
    each measurement, in which the previous one's background work can finish.
    """
    samples: dict[Step, list[Sample]] = {step: [] for step in steps}
    for number in range(1, rounds + 1):
        for step in samples if number % 2 else reversed(samples):
            log(f"round {number}/{rounds}, {describe(step)}")
            if settle_s:
                await asyncio.sleep(settle_s)
            samples[step].append(await measure(step))
    return samples


def compute_median_ratios(
    samples: Sequence[Mapping[str, float]], references: Sequence[Mapping[str, float]]
) -> dict[str, float]:
    """Return, for each figure, the median of the rounds' ratios of sample to reference."""
    pairs = list(zip(samples, references, strict=True))
    return {name: median(a[name] / b[name] for a, b in pairs) for name in samples[0]}
