"""Tables, JSON and cluster.yml for the outlooks of table designs."""

from collections.abc import Mapping, Sequence
from math import isinf
from typing import Any

from rich.table import Table
from rich.text import Text

from dynamo.config import format_regions
from dynamo.toolkit.staleness.regions import RegionOutlook, TableDesign
from dynamo.toolkit.staleness.wars import round_figure
from dynamo.util.quantities import format_percentage
from dynamo_bench.harness.output import numeric_columns
from dynamo_bench.tuning.advice import FRESH
from dynamo_bench.tuning.choices import AGES_MS
from dynamo_bench.tuning.entries import format_entry
from dynamo_bench.tuning.pbs.report import format_figure
from dynamo_bench.tuning.regions.advice import RegionalAdvice


def design_as_json(design: TableDesign, outlooks: Sequence[RegionOutlook]) -> dict[str, Any]:
    return {
        **design._asdict(),
        "regions": dict(design.regions),
        "by_region": {each.region: _outlook_as_json(each) for each in outlooks},
    }


def outlooks_table(
    designs: Sequence[tuple[TableDesign, Sequence[RegionOutlook]]], tails: Sequence[str] = ()
) -> Table:
    """`tails` has the operations whose p99.9 is shown too."""
    table = Table(
        *numeric_columns("R", "W"),
        "users in",
        *numeric_columns("read p50", "p99 ms", "write p50", "p99 ms"),
        *numeric_columns(*(f"{name} p99.9 ms" for name in tails)),
        *numeric_columns("fresh at once", "99.9 % after ms", "fail", "RPO ms"),
    )
    for design, outlooks in designs:
        for each in outlooks:
            via = "" if each.served_by == each.region else f" via {each.served_by}"
            table.add_row(
                str(design.r),
                str(design.w),
                Text(each.region + via),
                *(format_figure(latency_ms, ",.1f") for latency_ms in each[2:6]),
                *(format_figure(getattr(each, f"{name}_p999_ms"), ",.1f") for name in tails),
                format_percentage(_find_fresh_share(each), 1),
                format_figure(_find_visibility_ms(each), ",.0f"),
                format_percentage(each.p_failed),
                "all" if isinf(each.rpo_ms) else format_figure(each.rpo_ms, ",.0f"),
            )
        table.add_section()
    return table


def ranking_table(ranking: Sequence[RegionalAdvice]) -> Table:
    table = Table(
        *numeric_columns(""),
        "quorum",
        "regions",
        *numeric_columns("R", "W", "p99 ms", "RPO ms"),
        "unmet",
        caption="The figures of placements and regions are modelled. The first region is home.",
    )
    for rank, (design, outlooks, p99_ms, lacks, sloppy) in enumerate(ranking, 1):
        rpo_ms = max(each.rpo_ms for each in outlooks)
        table.add_row(
            "" if lacks else str(rank),
            design.kind + {None: "", True: ", sloppy", False: ", strict"}[sloppy],
            Text(format_regions(design.regions)),
            str(design.r),
            str(design.w),
            f"{p99_ms:,.1f}",
            "all" if isinf(rpo_ms) else f"{rpo_ms:,.0f}",
            Text("; ".join(lacks), "red"),
        )
    return table


def format_design(design: TableDesign, table: str, entry: Mapping[str, Any] | None) -> str:
    """Return the table's entry for cluster.yml; `entry` is its present one."""
    sloppy = design.r + design.w <= design.regions[0][1]
    settings: dict[str, dict[str, Any]] = {
        "local": {"r": design.r, "w": design.w, "sloppy": sloppy},
        "global": {"quorum": "global"},
        "strong": {"conflict_rule": "strong"},
    }
    return format_entry(table, {"regions": dict(design.regions), **settings[design.kind]}, entry)


def _outlook_as_json(outlook: RegionOutlook) -> dict[str, Any]:
    figures = {name: value for name, value in outlook._asdict().items() if type(value) is float}
    figures["p_consistent_at_0"] = _find_fresh_share(outlook)
    figures["t_visibility_999_ms"] = _find_visibility_ms(outlook)
    rounded = {name: round_figure(value) for name, value in figures.items()}
    return {"served_by": outlook.served_by, **rounded}


def _find_fresh_share(outlook: RegionOutlook) -> float:
    return 1 - float(outlook.stale[0]) if outlook.p_failed < 1 else float("nan")


def _find_visibility_ms(outlook: RegionOutlook) -> float:
    ages = (age_ms for age_ms, share in zip(AGES_MS, outlook.stale, strict=True) if share <= FRESH)
    return next(ages, float("nan")) if outlook.p_failed < 1 else float("nan")
