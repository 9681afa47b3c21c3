"""`dynamo-bench security`: throughput with TLS and authorization, relative to plaintext.

Two clusters take turns. The secure one serves an ordinary user with a grant on a key prefix, since
an admin's requests need no checks.
"""

import time
from collections.abc import Callable
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

import uvloop
from rich.table import Table

from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure, Cluster, issue_client
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.load import Load, Workload
from dynamo_bench.harness.options import Directory, Json, Rounds, Seconds, SmallValueBytes
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_client import RAW, Tls, connect

KEYS = 5000
TIMEOUT_MS = 10_000
SETTLE_S = 0.3
"""Lets the previous cluster finish its background work."""
REQUIRED = 0.8
"""The least ratio of throughput under load. One request at a time measures latency instead."""


class Case(NamedTuple):
    workload: Workload
    in_flight: int


CASES = (Case("put", 64), Case("get", 64), Case("mixed", 64), Case("put", 1), Case("get", 1))


class Sample(NamedTuple):
    ops_per_s: float
    cpu_us: float
    """Per operation, in all nodes and the client."""


class Row(NamedTuple):
    """The medians of one case's rounds."""

    workload: Workload
    in_flight: int
    plaintext_ops_per_s: float
    secure_ops_per_s: float
    ratio: float
    cpu_ratio: float
    """Operations per CPU second, secure over plaintext."""


def security(
    rounds: Rounds = 5,
    seconds: Seconds = 1.5,
    value_bytes: SmallValueBytes = 1024,
    directory: Directory = None,
    as_json: Json = False,
) -> None:
    """Compare throughput with TLS and authorization against plaintext."""
    rows = uvloop.run(compare(rounds, seconds, value_bytes, directory, create_step_logger()))
    document = {"required": REQUIRED, "cases": [row._asdict() for row in rows]}
    output.show_result(as_json, document, _build_table(rows))


async def compare(
    rounds: int, seconds: float, value_bytes: int, path: Path | None, log: Callable[[str], None]
) -> list[Row]:
    """Measure every case on both clusters. Raises CannotMeasure."""
    async with Cluster(path) as plain, Cluster(path, authorizes=True) as secure:
        user = await _create_user(secure)
        async with (
            connect(plain.seeds, codec=RAW, timeout_ms=TIMEOUT_MS, tls=False) as plain_db,
            connect(secure.seeds, codec=RAW, timeout_ms=TIMEOUT_MS, tls=user) as secure_db,
        ):
            loads = {
                plain: Load(plain_db.table("cart"), KEYS, value_bytes),
                secure: Load(secure_db.table("cart"), KEYS, value_bytes),
            }
            for load in loads.values():
                await load.fill()
            samples = await run_rounds(
                rounds,
                product(CASES, loads),
                lambda step: _measure(step[1], loads[step[1]], step[0], seconds),
                log=log,
                describe=lambda step: f"{step[0].workload} × {step[0].in_flight}",
                settle_s=SETTLE_S,
            )
    return [_summarize(case, samples[case, plain], samples[case, secure]) for case in CASES]


async def _create_user(cluster: Cluster) -> Tls:
    root = issue_client(cluster.certificates, "root")
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS, tls=root) as db:
        await db.security.create_role("bench")
        await db.security.grant("bench", "write", "cart", prefix="k")
        await db.security.create_user("bench", roles=["bench"])
    return issue_client(cluster.certificates, "bench")


async def _measure(cluster: Cluster, load: Load, case: Case, seconds: float) -> Sample:
    cpu_s = read_cpu_s(cluster.pids) + time.process_time()
    stats = await load.measure(case.workload, concurrency=case.in_flight, seconds=seconds)
    cpu_s = read_cpu_s(cluster.pids) + time.process_time() - cpu_s
    if stats.errors or not stats.operations:
        raise CannotMeasure(f"{case.workload} failed: {dict(stats.errors)}; use an idle machine")
    return Sample(stats.ops_per_s, cpu_s * 1e6 / stats.operations)


def _summarize(case: Case, plain: list[Sample], secure: list[Sample]) -> Row:
    pairs = list(zip(plain, secure, strict=True))
    return Row(
        *case,
        plaintext_ops_per_s=round(median(sample.ops_per_s for sample in plain)),
        secure_ops_per_s=round(median(sample.ops_per_s for sample in secure)),
        ratio=round(median(b.ops_per_s / a.ops_per_s for a, b in pairs), 3),
        cpu_ratio=round(median(a.cpu_us / b.cpu_us for a, b in pairs), 3),
    )


def _build_table(rows: list[Row]) -> Table:
    headers = ("in flight", "plaintext ops/s", "secure ops/s", "ratio", "per CPU second")
    table = Table("case", *output.numeric_columns(*headers), "required", box=None)
    for row in rows:
        verdict = f"{REQUIRED:g}: {'met' if row.ratio >= REQUIRED else 'missed'}"
        table.add_row(
            row.workload,
            str(row.in_flight),
            f"{row.plaintext_ops_per_s:,.0f}",
            f"{row.secure_ops_per_s:,.0f}",
            f"{row.ratio:.2f}",
            f"{row.cpu_ratio:.2f}",
            verdict if row.in_flight > 1 else "",
        )
    return table
