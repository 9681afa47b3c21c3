"""The disaster drill: the retail table must outlast growth, a lost disk and the loss of all."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from dynamo_bench.chaos.lifecycle.deployment import Deployment
from dynamo_bench.chaos.lifecycle.waiting import Violation
from dynamo_bench.chaos.operator import CommandFailed
from dynamo_bench.chaos.runner import run_in_temporary_directory
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.logs import Log
from dynamo_bench.harness.memory import read_peak_bytes
from dynamo_bench.harness.retail.dataset import Invoice
from dynamo_bench.performance.suites.dynamodb.retail import TABLE, Report, load, verify

PARTITIONS = 256
STEP_S, STEP_S_PER_LINE = 120.0, 0.01
"""How long one step may take."""


async def run_drill(
    invoices: Sequence[Invoice], parent: Path | None, log: Log
) -> tuple[float, Report, int]:
    """Return the seconds of the load, the final report and the gateway's peak memory.

    Raises CannotMeasure if a step fails.
    """
    patience_s = STEP_S + STEP_S_PER_LINE * sum(len(invoice.rows) for invoice in invoices)
    started_s = time.monotonic()

    def announce(step: str) -> None:
        log(f"{time.monotonic() - started_s:7.1f} s  {step}")

    async def execute(directory: Path, stack: AsyncExitStack) -> tuple[float, Report, int]:
        cluster = Deployment(directory, PARTITIONS, patience_s, gateways=1)
        await cluster.start(stack)
        (gateway,), (endpoint,) = cluster.gateways, cluster.endpoints
        announce("load one node")
        load_s = await asyncio.to_thread(load, endpoint, invoices)
        announce("grow to three nodes")
        await cluster.add("n2", "n3")
        announce("raise N to 3")
        await cluster.set_n([TABLE], 3)
        await cluster.wait_for_system_tables()
        announce("replace the disk of n1")
        await cluster.replace_disk("n1")
        announce("back up")
        await cluster.run_with_backups("backup", "create")
        announce("lose every disk")
        await cluster.destroy(*cluster.members)
        await cluster.start_nodes(*cluster.members)
        announce("restore")
        await cluster.run_with_backups("restore")
        await cluster.wait_until_healthy()
        announce("match the totals")
        report = await asyncio.to_thread(verify, endpoint, invoices)
        cluster.check_processes()
        return load_s, report, read_peak_bytes(gateway.require_running().pid)

    try:
        return await run_in_temporary_directory(parent, execute)
    except (CommandFailed, Violation) as error:
        raise CannotMeasure(str(error)) from None
