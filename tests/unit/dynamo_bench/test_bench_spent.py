"""Processor time per operation, of this process in place of a node."""

import asyncio
import os
import time

from dynamo_bench.harness.measure import Figures
from dynamo_bench.suites.cpu import spent

BUSY_S = 0.01


async def test_what_others_and_this_process_spend_is_told_per_item() -> None:
    async def busy() -> Figures:
        until = time.process_time() + BUSY_S
        while time.process_time() < until:
            await asyncio.sleep(0)
        return Figures(5, 1.0, 0.0, 0.0, 0.0, {})

    nodes_us, client_us = await spent([os.getpid()], busy, items=2)
    assert 1000 <= client_us <= 1.1 * nodes_us, "10 ms for ten items"
    assert nodes_us < 10_000
