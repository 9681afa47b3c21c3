"""The `chaos-dynamodb` command."""

from functools import partial
from typing import Annotated

import typer

from dynamo_bench.chaos.dynamodb.run import NODES, DynamoDbRun, Result
from dynamo_bench.chaos.report import format_counts
from dynamo_bench.chaos.runner import Runner
from dynamo_bench.chaos.schedule import CRASH, MEMBERS_KILL, draw_schedule
from dynamo_bench.harness.names import node_names
from dynamo_bench.harness.options import ExistingDirectory, FaultSeed, JsonAndProgress

KINDS = ("kill", "stop", "partition", CRASH, MEMBERS_KILL)


def chaos_dynamodb(
    seconds: Annotated[
        float,
        typer.Option(min=25, max=600, help="Load duration; a slow ring change extends it."),
    ] = 45,
    seed: FaultSeed = None,
    gateways: Annotated[int, typer.Option(min=2, max=8, help="Gateway processes.")] = 3,
    directory: ExistingDirectory = None,
    json_output: JsonAndProgress = False,
) -> None:
    """Check transactions, indexes, streams and snapshots through the DynamoDB API, under faults.

    Exit status: 0 all checks passed, 1 a check failed or was inconclusive, 2 usage error.
    """
    runner = Runner(seed, directory, as_json=json_output)
    schedule = draw_schedule(runner.seed, seconds, node_names(NODES), KINDS)
    runner.log(schedule.lines()[0])
    runner.run_drill(
        lambda path, _: DynamoDbRun(schedule, gateways, path, runner.log).execute(),
        partial(_report, runner),
    )


def _report(runner: Runner, result: Result) -> dict[str, object]:
    out = runner.out
    out.print(f"\nfaults: {format_counts(result.faults)}", soft_wrap=True)
    out.print(f"requests: {format_counts(result.requests)}", soft_wrap=True)
    out.print(f"snapshots: {format_counts(result.snapshots) or 'none'}\n", soft_wrap=True)
    return {"seed": runner.seed, **result._asdict()}
