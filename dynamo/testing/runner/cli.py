"""`python -m dynamo.testing`: run many seeds, or trace or shrink one.

Exit status: 0 no violation, 1 a guarantee was violated, 2 usage error.
"""

from typing import Annotated

import typer

from dynamo.testing.runner.region_swarm import draw_region_config
from dynamo.testing.runner.runs import RunSummary, run_seeds
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.runner.shrink import format_transcript, shrink
from dynamo.testing.runner.swarm import describe_config, draw_config

app = typer.Typer(add_completion=False, help=__doc__)


@app.command()
def simulate(
    seeds: Annotated[int, typer.Option(help="Number of seeds to run.")] = 150,
    first: Annotated[int, typer.Option(help="First seed.")] = 0,
    jobs: Annotated[int, typer.Option(help="Number of worker processes.")] = 2,
    seed: Annotated[int | None, typer.Option(help="Run only this seed.")] = None,
    trace: Annotated[bool, typer.Option(help="With --seed, print every event.")] = False,
    shortest: Annotated[
        bool, typer.Option("--shrink", help="With --seed, minimize a failing run and print it.")
    ] = False,
    regions: Annotated[bool, typer.Option(help="Give each cluster two or three regions.")] = False,
) -> None:
    """Simulate clusters under faults and check the guarantees."""
    summary = RunSummary(" --regions" if regions else "")
    draw = draw_region_config if regions else draw_config
    if seed is not None and shortest:
        print_shortest(seed, draw(seed))
    if seed is not None:
        config = draw(seed)
        print(f"seed {seed}: {describe_config(config)}")
        summary.add(Scenario(seed, config, print if trace else None).run())
    else:
        for result in run_seeds(range(first, first + seeds), jobs, draw):
            summary.add(result)
            if result.violation:
                print(f"seed {result.seed}: {result.violation}", flush=True)
    for line in summary.lines():
        print(line)
    raise typer.Exit(1 if summary.failed else 0)


def print_shortest(seed: int, config: ScenarioConfig) -> None:
    """Minimize a failing run, print it and exit. Return if the run passes."""
    shrunk = shrink(seed, config)
    if shrunk is None:
        return
    for line in format_transcript(seed, shrunk):
        print(line)
    raise typer.Exit(1)
