"""The `dynamo-bench grpc` command."""

import uvloop
from rich.table import Table

from dynamo_bench.harness import output
from dynamo_bench.harness.options import Directory, Json, Rounds, Seconds, SmallValueBytes
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.performance.suites.grpc.comparison import Plan, Row, compare


def grpc(
    rounds: Rounds = 3,
    seconds: Seconds = 3,
    value_bytes: SmallValueBytes = 1024,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Compare unary and pipelined gRPC with etcd. Needs go and etcd on PATH."""
    plan = Plan(rounds, seconds, value_bytes)
    rows = uvloop.run(compare(plan, directory, create_step_logger()))
    document = {**plan._asdict(), "cases": [row.as_json() for row in rows]}
    output.show_result(as_json, document, _build_table(rows))


def _build_table(rows: list[Row]) -> Table:
    headers = ("in flight", "ops/s", "p99 ms", "server µs/op", "× etcd")
    table = Table("case", *output.numeric_columns(*headers), "required", box=None)
    for case, sample, ratio in rows:
        verdict = ""
        if case.required is not None:
            verdict = f"{case.required:g}: {'met' if ratio >= case.required else 'missed'}"
        table.add_row(
            case.name,
            str(case.in_flight),
            f"{sample.ops_per_s:,.0f}",
            f"{sample.p99_ms:.1f}",
            f"{sample.server_cpu_us:.0f}",
            f"{ratio:.2f}",
            verdict,
        )
    return table
