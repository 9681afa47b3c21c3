"""The `paper` command."""

import tempfile
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

import typer
import uvloop

from dynamo_bench.harness import output
from dynamo_bench.harness.options import Directory, Rounds
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.performance.paper.plan import ExperimentPlan

Name = Literal[
    "partitioning", "coordination", "buffering", "versions", "availability", "background"
]
NAMES: tuple[Name, ...] = get_args(Name)
"""Each names a module of this package and its entry function."""
SIMULATED = ("partitioning",)
OUT = Path("build/paper")


def paper(
    name: Annotated[Literal[Name, "all"], typer.Argument(help="The experiment to run.")],
    seconds: Annotated[float, typer.Option(min=1, help="Seconds per measurement.")] = 5,
    rounds: Rounds = 3,
    out: Annotated[
        Path, typer.Option(file_okay=False, help="Output directory for NAME.json and NAME.md.")
    ] = OUT,
    page: Annotated[
        Path | None,
        typer.Option(dir_okay=False, help="Combine all results in --out into this Markdown file."),
    ] = None,
    directory: Directory = None,
) -> None:
    """Run the Dynamo paper's experiments on this store."""
    from dynamo_bench.performance.paper.page import load_experiments, render_page

    console = output.create_console()
    for each in NAMES if name == "all" else (name,):
        experiment = _run_experiment(
            each, ExperimentPlan(seconds, rounds, create_step_logger()), directory
        )
        experiment.save(out)
        for table in experiment.tables:
            console.print(table.for_terminal())
    if page:
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(render_page(load_experiments(out, NAMES)))


def _run_experiment(name: Name, plan: ExperimentPlan, directory: Path | None) -> Any:
    """Import lazily, so that other commands do not pay for numpy."""
    run: Callable[..., Any] = getattr(import_module(f"dynamo_bench.performance.paper.{name}"), name)
    if name in SIMULATED:
        return run()
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as scratch:
        return uvloop.run(run(plan, Path(scratch)))
