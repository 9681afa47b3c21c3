"""`dynamo-bench paper`: what may be said and what it means."""

import tempfile
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

import typer
import uvloop

from dynamo_bench.harness.progress import steps
from dynamo_bench.paper.plan import Plan
from dynamo_bench.reports import terminal as report

Name = Literal["partitioning", "coordination", "buffering", "versions", "background"]
NAMES: tuple[Name, ...] = get_args(Name)
"""Each is a function in the module of that name; the first runs no cluster."""
SIMULATED = ("partitioning",)
OUT = Path("build/paper")


def paper(
    name: Annotated[Literal[Name, "all"], typer.Argument(help="Which experiment.")],
    seconds: Annotated[float, typer.Option(min=1, help="Of each measurement.")] = 5,
    rounds: Annotated[int, typer.Option(min=1, help="How often each is made.")] = 3,
    out: Annotated[
        Path, typer.Option(file_okay=False, help="Where NAME.json and NAME.md go.")
    ] = OUT,
    page: Annotated[
        Path | None,
        typer.Option(dir_okay=False, help="One page of all experiments that are there."),
    ] = None,
    directory: Annotated[
        Path | None,
        typer.Option("--dir", help="Where the nodes keep their data; must be on a real disk."),
    ] = None,
) -> None:
    """Repeat the Dynamo paper's experiments on this store (docs/internals/paper.md)."""
    from dynamo_bench.paper.book import found_in
    from dynamo_bench.paper.book import page as page_of

    console = report.console()
    for each in NAMES if name == "all" else (name,):
        found = _found(each, Plan(seconds, rounds, steps()), directory)
        found.save(out)
        for table in found.tables:
            console.print(table.for_terminal())
    if page:
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(page_of(found_in(out, NAMES)))


def _found(name: Name, plan: Plan, directory: Path | None) -> Any:
    """Modules are imported when they run, lest every other command wait for numpy."""
    run: Callable[..., Any] = getattr(import_module(f"dynamo_bench.paper.{name}"), name)
    if name in SIMULATED:
        return run()
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as place:
        return uvloop.run(run(plan, Path(place)))
