"""The `report` and `history` commands. They import matplotlib lazily, for startup time."""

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
    Path | None, typer.Option("--png", file_okay=False, help="Also save PNG charts in this directory.")
]


def report(
    directory: Annotated[
        Path, typer.Argument(exists=True, file_okay=False, help="Output directory of `sweep`.")
    ],
    out: Annotated[Path, typer.Option(dir_okay=False, help="HTML output.")] = Path("report.html"),
    pictures: Pictures = None,
    paper: Annotated[
        Path, typer.Option(file_okay=False, help="Output directory of `paper`, to include.")
    ] = OUT,
) -> None:
    """Render a sweep as an HTML page with recommendations and charts."""
    from dynamo_bench.reports.report import group_sections, render_report
    from dynamo_bench.reports.drawing import png

    cells, experiments = load_cells(directory), found_in(paper, NAMES)
    if not cells and not experiments:
        raise CannotMeasure(f"{directory} has no results; run `dynamo-bench sweep` first")
    out.write_text(render_report(cells, experiments), encoding="utf-8")
    typer.echo(f"{out}: {len(cells)} measurements, {len(experiments)} experiments")
    if pictures:
        pictures.mkdir(parents=True, exist_ok=True)
        for section in group_sections(cells):
            for name, chart in section.charts.items():
                png(pictures / f"{name.replace(' ', '-')}.png", chart)


def history(
    file: Annotated[
        Path, typer.Argument(dir_okay=False, help="The file that `make bench` appends to.")
    ] = HISTORY,
    out: Annotated[Path, typer.Option(dir_okay=False, help="HTML output.")] = Path("history.html"),
    pictures: Pictures = None,
) -> None:
    """Chart the recorded baseline ratios over time."""
    from functools import partial

    from dynamo_bench.reports.history import plot_ratios, render_history
    from dynamo_bench.reports.drawing import png

    if not file.exists():
        raise typer.BadParameter(f"{file} does not exist; `make bench` creates it")
    runs = runs_of(file)
    if not runs:
        raise CannotMeasure(f"{file} is empty; `make bench` appends to it")
    out.write_text(render_history(runs), encoding="utf-8")
    typer.echo(f"{out}: {len(runs)} runs")
    if pictures:
        pictures.mkdir(parents=True, exist_ok=True)
        png(pictures / "history.png", partial(plot_ratios, runs))
