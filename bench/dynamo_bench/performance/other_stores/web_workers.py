"""`dynamo-bench sync --web-workers`: processes with one blocking call each, beside Redis.

The benchmark measures gets and puts of 1 KiB, and a shop's other calls on sessions, carts,
counters, locks and Django's cache. The case `get lww, cached` compares hits in a warm read cache
with Redis's uncached get.

The processes run against three nodes, and then against a Redis primary with two replicas. With
`--compiled`, the gets and puts also run on a compiled client and cluster, in the same rounds.
"""

import asyncio
from contextlib import AsyncExitStack
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from rich.table import Table
from rich.text import Text

from dynamo_bench.harness import output
from dynamo_bench.harness.clients import ClientProcesses
from dynamo_bench.harness.cluster import PYTHON, Cluster, issue_client
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.harness.security import client_environment
from dynamo_bench.performance.other_stores import web_worker
from dynamo_bench.performance.other_stores.adapter import (
    INSTALL_HINT,
    StoreUnavailable,
    import_client,
)
from dynamo_bench.performance.other_stores.servers.group import ServerGroup
from dynamo_bench.performance.other_stores.servers.redis import start_redis
from dynamo_bench.performance.other_stores.web_worker import REDIS

COMPILED = ", compiled"
COMPILED_CASES = ("get lww", "get lww, R=1", "put lww")


class WebPlan(NamedTuple):
    processes: int
    rounds: int
    seconds: float
    is_secure: bool
    """Whether the nodes require TLS and authorization. Redis never does."""


class Sample(NamedTuple):
    ops_per_s: float
    client_cpu_us: float
    servers_cpu_us: float


def compare_web_workers(
    plan: WebPlan, directory: Path | None, as_json: bool, compiled: Path | None = None
) -> None:
    """Show each case's medians, and the median of its rounds' ratios to Redis's rate."""
    absent: dict[str, str] = {}
    samples, peers = asyncio.run(_measure(plan, directory, absent, compiled))
    medians = {case: Sample(*map(median, zip(*samples[case], strict=True))) for case in samples}
    headers = "per second", "client CPU µs", "servers' CPU µs", f"{REDIS} per second", "ratio"
    table, cases = Table("case", *output.numeric_columns(*headers), box=None), {}
    for case, rounds in samples.items():
        ratio, comparison = None, []
        if (peer := peers.get(case, case)) in samples:
            pairs = zip(rounds, samples[peer], strict=True)
            ratio = median(ours.ops_per_s / theirs.ops_per_s for ours, theirs in pairs)
            comparison = [f"{medians[peer].ops_per_s:,.0f}", f"{ratio:.2f}"]
        cases[case] = medians[case]._asdict() | {"ratio": ratio}
        if case in peers:
            table.add_row(case, *(f"{each:,.0f}" for each in medians[case]), *comparison)
    document = plan._asdict() | {"cases": cases, "absent": absent}
    output.show_result(as_json, document, table, *map(Text, absent.values()))


async def start_stores(
    stack: AsyncExitStack, plan: WebPlan, directory: Path | None, absent: dict[str, str]
) -> tuple[Path, Cluster, ServerGroup | None]:
    """Return a scratch directory, the nodes and Redis. If Redis is missing, `absent` says why."""
    scratch = Path(stack.enter_context(TemporaryDirectory(None, "dynamo-bench-", directory)))
    cluster = await stack.enter_async_context(Cluster(scratch, authorizes=plan.is_secure))
    tls = issue_client(cluster.certificates, "root") if plan.is_secure else None
    stack.enter_context(client_environment(tls.environment() if tls else {}))
    try:
        import_client("redis")
        redis = await start_redis(stack, scratch)
    except StoreUnavailable as error:
        redis, absent[REDIS] = None, str(error)
    return scratch, cluster, redis


async def _start_compiled(
    stack: AsyncExitStack, build: Path, processes: int, scratch: Path
) -> tuple[Cluster, ClientProcesses]:
    python = "/usr/bin/env", f"PYTHONPATH={build}", *PYTHON
    cluster = await stack.enter_async_context(Cluster(scratch, python=python))
    spec = {"seeds": cluster.seeds, "redis": None}
    workers = ClientProcesses(web_worker.__name__, spec, processes, cluster.data.parent, python)
    await stack.enter_async_context(workers)
    await workers.all(do="fill")
    return cluster, workers


async def _measure(
    plan: WebPlan, directory: Path | None, absent: dict[str, str], compiled: Path | None
) -> tuple[dict[str, list[Sample]], dict[str, str]]:
    """Return the samples by case, and for each of our cases the name of Redis's."""
    if find_spec("django") is None:
        absent["Django"] = f"the cases for Django need it: {INSTALL_HINT}"
    async with AsyncExitStack() as stack:
        scratch, cluster, redis = await start_stores(stack, plan, directory, absent)
        spec = {"seeds": cluster.seeds, "redis": redis and redis.addresses[0]}
        workers = ClientProcesses(web_worker.__name__, spec, plan.processes, scratch)
        await stack.enter_async_context(workers)
        peers: dict[str, str] = (await workers.all(do="fill"))[0]["peers"]
        builds = {"": (cluster, workers)}
        if compiled is not None:
            builds[COMPILED] = await _start_compiled(stack, compiled, plan.processes, scratch)
            peers = {case + COMPILED: peers[case] for case in COMPILED_CASES} | peers

        async def measure(name: str) -> Sample:
            case = name.removesuffix(COMPILED)
            cluster, workers = builds[name.removeprefix(case)]
            if case == web_worker.CACHED:  # the puts of the last round have invalidated it
                await workers.all(do="warm")
            pids = redis.pids if redis and case.endswith(REDIS) else cluster.pids
            before_s = read_cpu_s(pids)
            replies = await workers.all(do=case, seconds=plan.seconds)
            count, per_s, cpu_s = (
                sum(each[name] for each in replies) for name in ("count", "per_s", "cpu_s")
            )
            return Sample(per_s, cpu_s * 1e6 / count, (read_cpu_s(pids) - before_s) * 1e6 / count)

        cases = [case for pair in peers.items() for case in pair] if redis else list(peers)
        return await run_rounds(plan.rounds, cases, measure, log=create_step_logger()), peers
