"""The `chaos-dynamodb` command."""

from collections import Counter
from typing import Annotated

import typer

from dynamo_bench.chaos.dynamodb.run import NODES, DynamoDbRun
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
    result = runner.run(
        lambda path, _: DynamoDbRun(schedule, gateways, path, runner.log).execute(),
        holds=lambda result: result.holds,
    )
    out = runner.out
    out.print(f"\nfaults: {_format_counts(result.faults)}", soft_wrap=True)
    out.print(f"requests: {_format_counts(result.requests)}", soft_wrap=True)
    out.print(f"snapshots: {_format_counts(result.snapshots) or 'none'}\n", soft_wrap=True)
    runner.finish(result.holds, {"seed": runner.seed, **result._asdict()}, result.verdicts)


def _format_counts(counts: Counter[str]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items()))
