"""Lists the placements and quorums that a table could have, and ranks them."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import combinations, permutations, product
from typing import NamedTuple

import numpy as np

from dynamo.toolkit.staleness.regions import (
    NODES_PER_REGION,
    Kind,
    RegionalModel,
    RegionalSimulator,
    RegionOutlook,
    TableDesign,
    build_majority_design,
)
from dynamo.util.quantities import format_decimal
from dynamo_bench.tuning.choices import AGES_MS, choice_from_outlook
from dynamo_bench.tuning.requirements import (
    UNBOUNDED,
    FaultTolerance,
    Requirements,
    check_assumed_zones,
    find_unmet,
)
from dynamo_bench.tuning.traffic import TrafficSummary

TRIALS = 20_000
GLOBAL_SHAPES = ((3,), (2, 2), (1, 1, 1), (2, 2, 1))
GLOBAL_REGIONS = 4
"""Global placements are sought among this many regions, those with the most users."""
SAME_LATENCY = 1.05
"""Designs within this factor rank by their number of copies."""

DesignCheck = Callable[[TableDesign, FaultTolerance], Iterable[str]]
"""Lists the problems that a design has with a failure."""


class RegionalAdvice(NamedTuple):
    design: TableDesign
    outlooks: Sequence[RegionOutlook]
    p99_ms: float
    """The mean over users and operations of their region's p99."""
    lacks: tuple[str, ...]
    """Unmet requirements; empty if the design qualifies."""
    sloppy: bool | None = None
    """Set only for the two rows of a table's present design, which differ in nothing else."""


def rank_designs(
    model: RegionalModel,
    users: Mapping[str, float],
    requirements: Requirements,
    traffic: TrafficSummary,
    *,
    strong: bool,
    present: TableDesign | None = None,
    check: DesignCheck | None = None,
) -> list[RegionalAdvice]:
    """Sort by the number of unmet requirements, then latency, then copies.

    `present` is ranked too, and wins a tie. Without `check`, each region has three zones. Unless a
    failure to survive is given, W=1 comes after the rest.
    """
    simulator, share = RegionalSimulator(model, TRIALS, 1, np.array(AGES_MS)), traffic.read_share
    ranking = []
    for design in dict.fromkeys([*list_designs(users, strong=strong), *filter(None, [present])]):
        if any(count > len(model.list_nodes(name)) for name, count in design.regions):
            continue
        outlooks = simulator.evaluate(design, users)
        p99_ms = sum(
            users[each.region] * (share * each.read_p99_ms + (1 - share) * each.write_p99_ms)
            for each in outlooks
        )
        lacks = tuple(_find_unmet(design, outlooks, users, requirements, traffic, check))
        ranking.append(RegionalAdvice(design, outlooks, p99_ms, lacks))

    def sort_key(advice: RegionalAdvice) -> tuple[int, bool, float, int, bool, float]:
        band = np.nan_to_num(np.log1p(advice.p99_ms) // np.log(SAME_LATENCY), nan=np.inf)
        design = advice.design
        is_risky = design.w == 1 and requirements.tolerance is None
        return len(advice.lacks), is_risky, band, design.copies, design != present, advice.p99_ms

    return sorted(ranking, key=sort_key)


def list_designs(users: Mapping[str, float], *, strong: bool) -> Iterator[TableDesign]:
    """Yield the candidates. Home is the region with the most users, unless the table is strong."""
    names = sorted(users, key=lambda name: -users[name])
    for size in range(1, 0 if strong else len(names) + 1):
        for chosen in combinations(names, size):
            regions = tuple((name, NODES_PER_REGION) for name in chosen)
            for r, w in product(range(1, NODES_PER_REGION + 1), repeat=2):
                yield TableDesign("local", regions, r, w)
    kind: Kind = "strong" if strong else "global"
    seen = set()
    for shape in GLOBAL_SHAPES[0 if strong else 1 :]:
        for chosen in permutations(names[:GLOBAL_REGIONS], len(shape)):
            regions = tuple(zip(chosen, shape, strict=True))
            if (key := (frozenset(regions), strong and chosen[0])) not in seen:
                seen.add(key)
                yield build_majority_design(kind, regions)


def list_losses(tolerance: FaultTolerance | None) -> list[FaultTolerance]:
    """Return the failures to check. Surviving a region includes surviving a node."""
    if tolerance is None:
        return []
    return [tolerance, FaultTolerance(1, "node")] if tolerance.unit == "region" else [tolerance]


def count_regions_needed(requirements: Requirements, *, is_strong: bool) -> int:
    """Return the fewest regions that can survive the failure. A global table needs a majority."""
    count, unit = requirements.tolerance or (0, "region")
    is_global = is_strong or requirements.rpo_ms == 0 or requirements.stale is not None
    return (1 + is_global) * count * (unit == "region") + 1


def _find_unmet(
    design: TableDesign,
    outlooks: Sequence[RegionOutlook],
    users: Mapping[str, float],
    requirements: Requirements,
    traffic: TrafficSummary,
    check: DesignCheck | None,
) -> Iterator[str]:
    n = design.regions[0][1] if design.kind == "local" else design.copies
    tolerance, rpo_ms = requirements.tolerance, requirements.rpo_ms
    for each in outlooks:
        choice = choice_from_outlook(n, design.r, design.w, each)
        if users[each.region]:
            unmet = find_unmet(choice, requirements, traffic, lambda *_: ())
            yield from (f"{each.region}: {problem}" for problem in unmet)
        if rpo_ms is not None and each.rpo_ms > rpo_ms:
            yield f"losing {each.region} loses more than {format_decimal(rpo_ms, 6)} ms of writes"
    if tolerance is None:
        return
    can_be_stale = design.kind == "local" and (len(design.regions) > 1 or design.r + design.w <= n)
    if can_be_stale and requirements.limits_staleness_in_loss:
        yield UNBOUNDED  # the regional model of staleness has no faults
    for loss in list_losses(tolerance):
        if check:
            yield from check(design, loss)
        elif loss.unit == "region":
            for lost in combinations(users, min(loss.nodes_or_zones, len(users))):
                if not design.survives(lost):
                    yield f"stops without {' and '.join(lost)}"
        else:
            yield from check_assumed_zones(choice, loss, accepts_loss=requirements.accepts_loss)
