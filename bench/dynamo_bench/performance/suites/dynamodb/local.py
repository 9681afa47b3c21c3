"""The CPU time of what a test suite asks of a local server: a start, and a table for each test."""

import asyncio
import json
from contextlib import AsyncExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any

from dynamo.toolkit.process.child import python_command
from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.cpu import read_cpu_s
from dynamo_bench.harness.dynamodb import ConnectionPool
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.other_stores.adapter import HOST
from dynamo_bench.performance.other_stores.servers.group import ServerGroup
from dynamo_bench.performance.other_stores.shared import read_node_pid
from dynamo_bench.performance.suites.dynamodb.comparison import DYNALITE, GATEWAY, GRACE_S

CPU_TARGET = 3
"""The highest acceptable multiple of dynalite's CPU time."""
START, CYCLE = "start", "create, put, scan, delete"
CYCLES, ITEMS = 50, 10
SETTLE_S = 1.0
"""Lets the cleanup of the last tables finish, and counts its CPU time."""

_DEFINITION = {
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    "BillingMode": "PAY_PER_REQUEST",
}


async def compare_local(
    dynalite: str, rounds: int, parent: Path | None
) -> dict[str, dict[str, float]]:
    """Return the median CPU time in ms, by case and server. Raises CannotMeasure."""
    measure = partial(_measure, dynalite, parent)
    runs = await run_rounds(rounds, [GATEWAY, DYNALITE], measure, log=create_step_logger())
    return {
        case: {server: median(each[case] for each in samples) for server, samples in runs.items()}
        for case in (START, CYCLE)
    }


async def _measure(dynalite: str, parent: Path | None, server: str) -> dict[str, float]:
    port = reserve_port()
    command = [dynalite, "--createTableMs", "0", "--deleteTableMs", "0"]
    if server == GATEWAY:
        command = [*python_command("dynamo_ddb", "serve", "--data", "data")]
    async with AsyncExitStack() as stack, asyncio.timeout(GRACE_S):
        directory = Path(stack.enter_context(TemporaryDirectory(dir=parent)))
        stack.push_async_callback(asyncio.sleep, SETTLE_S)  # The node stops after its gateway.
        group, pool = ServerGroup(stack, server), stack.enter_context(closing(ConnectionPool(port)))
        group.start(f"{HOST}:{port}", directory, [*command, "--host", HOST, "--port", str(port)])
        await group.wait_ready(partial(pool.call, b"ListTables", b"{}"))
        node = [read_node_pid(directory / "data")] if server == GATEWAY else []
        pids = [*group.pids, *node]
        start_s = read_cpu_s(pids)
        for number in range(CYCLES):
            await _run_cycle(pool, f"test-{number}")
        await asyncio.sleep(SETTLE_S)
        return {START: start_s * 1000, CYCLE: (read_cpu_s(pids) - start_s) * 1000 / CYCLES}


async def _run_cycle(pool: ConnectionPool, name: str) -> None:
    def encode(**members: Any) -> bytes:
        return json.dumps({"TableName": name, **members}).encode()

    await pool.create_table(name, encode(**_DEFINITION))
    for number in range(ITEMS):
        await pool.call(b"PutItem", encode(Item={"id": {"S": str(number)}}))
    if (count := json.loads(await pool.call(b"Scan", encode()))["Count"]) != ITEMS:
        raise CannotMeasure(f"a scan returned {count} of {ITEMS} items")
    await pool.call(b"DeleteTable", encode())
