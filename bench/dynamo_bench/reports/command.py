"""`dynamo-bench report` and `history`: what may be said and what it means.

matplotlib is imported when they run, lest every other command wait for it.
"""

from pathlib import Path
from typing import Annotated

import typer

from dynamo_bench.baseline.history import runs_of
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.result import load_cells
from dynamo_bench.paper.book import found_in
from dynamo_bench.paper.command import NAMES, OUT

HISTORY = Path("bench/history.jsonl")

Pictures = Annotated[
    Path | None, typer.Option("--png", file_okay=False, help="Keep each chart there as well.")
]


def report(
    directory: Annotated[
        Path, typer.Argument(exists=True, file_okay=False, help="What `sweep` has measured.")
    ],
    out: Annotated[Path, typer.Option(dir_okay=False, help="The page.")] = Path("report.html"),
    pictures: Pictures = None,
    paper: Annotated[
        Path, typer.Option(file_okay=False, help="What `paper` has found; its tables are added.")
    ] = OUT,
) -> None:
    """Make one page of a sweep: what to take, and charts of all that was measured."""
    from dynamo_bench.reports import report as reporting
    from dynamo_bench.reports.drawing import png

    cells, experiments = load_cells(directory), found_in(paper, NAMES)
    if not cells and not experiments:
        raise CannotMeasure(f"{directory} holds no measurement; `dynamo-bench sweep` makes some")
    out.write_text(reporting.report(cells, experiments), encoding="utf-8")
    typer.echo(f"{out}: {len(cells)} measurements, {len(experiments)} experiments")
    if pictures:
        pictures.mkdir(parents=True, exist_ok=True)
        for section in reporting.sections_of(cells):
            for name, chart in section.charts.items():
                png(pictures / f"{name.replace(' ', '-')}.png", chart)


def history(
    file: Annotated[
        Path, typer.Argument(dir_okay=False, help="What `make bench` has appended to.")
    ] = HISTORY,
    out: Annotated[Path, typer.Option(dir_okay=False, help="The page.")] = Path("history.html"),
    pictures: Pictures = None,
) -> None:
    """Make a page of how the ratios to the yardstick went, run by run."""
    from functools import partial

    from dynamo_bench.reports import history as past
    from dynamo_bench.reports.drawing import png

    if not file.exists():
        raise typer.BadParameter(f"{file} does not exist; `make bench` begins it")
    runs = runs_of(file)
    if not runs:
        raise CannotMeasure(f"{file} is empty; `make bench` appends to it")
    out.write_text(past.history(runs), encoding="utf-8")
    typer.echo(f"{out}: {len(runs)} runs")
    if pictures:
        pictures.mkdir(parents=True, exist_ok=True)
        png(pictures / "history.png", partial(past.ratios, runs))
