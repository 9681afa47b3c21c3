"""What `tune` and `predict` do when they are given regions."""

from collections.abc import Mapping
from itertools import product

import numpy as np
import typer

from dynamo.config import (
    ConfigError,
    TableConfig,
    check_table_regions,
    format_regions,
    parse_regions,
)
from dynamo.model.stale_reads import OWN_WRITES_WARNING
from dynamo.model.types import TableId
from dynamo.toolkit.staleness.regions import (
    Kind,
    RegionalModel,
    RegionalSimulator,
    TableDesign,
    build_majority_design,
)
from dynamo_bench.harness import output
from dynamo_bench.tuning.choices import AGES_MS
from dynamo_bench.tuning.entries import read_entry
from dynamo_bench.tuning.regions.advice import RegionalAdvice, count_regions_needed, rank_designs
from dynamo_bench.tuning.regions.options import parse_users
from dynamo_bench.tuning.regions.report import (
    design_as_json,
    format_design,
    outlooks_table,
    ranking_table,
)
from dynamo_bench.tuning.requirements import Requirements
from dynamo_bench.tuning.traffic import TrafficSummary

SHOWN = 3
"""Rows of the ranking, unless all are asked for."""


def recommend_design(
    model: RegionalModel,
    users: str | None,
    requirements: Requirements,
    traffic: TrafficSummary,
    table: str,
    *,
    strong: bool,
    as_json: bool,
    shows_all: bool,
) -> bool:
    """Print the best design, and return whether any design qualifies."""
    shares = parse_users(users, model.lists)
    ranking = rank_designs(model, shares, requirements, traffic, strong=strong)
    if not ranking:
        raise typer.BadParameter("the regions have too few nodes for three replicas; add nodes")
    if requirements.stale is None:  # as in one region, staler quorums need a stated limit
        ranking = sorted(map(_require_overlap, ranking), key=lambda each: len(each.lacks))
    first = ranking[0]
    best = None if first.lacks else format_design(first.design, table, read_entry(table))
    design = first.design
    if best and not _has_overlap(design):
        typer.echo(f"{OWN_WRITES_WARNING}.", err=True)
    step = None if best else _describe_next_step(first, requirements, len(shares))
    if as_json:
        choices = [
            {**design_as_json(each.design, each.outlooks), "lacks": each.lacks} for each in ranking
        ]
        output.print_json(
            {"choices": choices, "cluster_yml": best, "next_step": step and {"changes": [step]}}
        )
        return best is not None
    out = output.create_console()
    design = first.design
    verdict = (
        f"Recommendation: use a {design.kind} table in {format_regions(design.regions)} "
        f"with r={design.r} w={design.w}"
    )
    out.print(verdict if best else "No placement meets all requirements.", markup=False)
    out.print(ranking_table(ranking if shows_all else ranking[:SHOWN]))
    if best:
        out.print(outlooks_table([(design, first.outlooks)], [*requirements.tail_limits_ms]))
        out.print(best, markup=False, soft_wrap=True)
    else:
        out.print(step, markup=False, soft_wrap=True)
    return best is not None


def _has_overlap(design: TableDesign) -> bool:
    return design.kind != "local" or design.r + design.w > design.regions[0][1]


def _require_overlap(row: RegionalAdvice) -> RegionalAdvice:
    if _has_overlap(row.design):
        return row
    return row._replace(lacks=(*row.lacks, "R + W <= N needs --stale"))


def _describe_next_step(closest: RegionalAdvice, requirements: Requirements, regions: int) -> str:
    design = closest.design
    needed = count_regions_needed(requirements, is_strong=design.kind == "strong")
    change = f"Add a region to have {needed}, or accept" if regions < needed else "Accept"
    return (
        f"{change} what the best placement for now lacks. That is a {design.kind} table in "
        f"{format_regions(design.regions)} with r={design.r} w={design.w}: "
        f"{'; '.join(closest.lacks)}."
    )


def list_quorums(
    model: RegionalModel, regions: str | None, kind: Kind, n: int
) -> list[TableDesign]:
    """Return a placement with each R and W that it allows. Raises BadParameter."""
    holders = {name: len(model.list_nodes(name)) for name in model.lists}
    try:
        counts = parse_regions("regions", regions or dict.fromkeys(holders, n))
        check_table_regions("table", counts, holders)
        if kind != "local":
            return [build_majority_design(kind, counts)]
        n = TableConfig("table", TableId(1), r=1, w=1, regions=counts).n
    except ConfigError as error:
        raise typer.BadParameter(str(error).partition(": ")[2], param_hint="--regions") from None
    return [TableDesign(kind, counts, r, w) for r, w in product(range(1, n + 1), repeat=2)]


def print_predictions(
    model: RegionalModel,
    designs: list[TableDesign],
    users: str | None,
    parameters: Mapping[str, object],
    trials: int,
    seed: int,
    *,
    as_json: bool,
) -> None:
    simulator = RegionalSimulator(model, trials, seed, np.array(AGES_MS))
    shares = parse_users(users, model.lists)
    results = [(design, simulator.evaluate(design, shares)) for design in designs]
    if as_json:
        output.print_json({"cells": [design_as_json(*each) for each in results], **parameters})
    else:
        output.create_console().print(outlooks_table(results))
