"""A node's own collector frees old cycles once they make the heap grow, or after a while."""

import asyncio
import gc
import sys
import weakref

import pytest
from processes.cluster_process import until

from dynamo_node.runtime import tuning


class Cycle:
    def __init__(self):
        self.me = self


@pytest.mark.slow
async def test_an_old_cycle_is_freed_when_the_heap_has_grown(monkeypatch):
    monkeypatch.setattr(tuning, "GC_INTERVAL_S", 0)
    thresholds, cycle = gc.get_threshold(), Cycle()
    reference, collector = weakref.ref(cycle), asyncio.create_task(tuning.collect_garbage())

    async def let_it_run():
        for _ in range(3):
            await asyncio.sleep(0)

    try:
        await let_it_run()
        del cycle
        await let_it_run()
        assert reference() is not None
        ballast = [object() for _ in range(sys.getallocatedblocks() // 2)]
        await let_it_run()
        assert (reference(), bool(ballast)) == (None, True)
    finally:
        collector.cancel()
        gc.set_threshold(*thresholds)


@pytest.mark.slow
async def test_an_old_cycle_is_freed_although_no_block_is_counted(monkeypatch):
    monkeypatch.setattr(sys, "getallocatedblocks", lambda: 0)  # as with PYTHONMALLOC=malloc
    monkeypatch.setattr(tuning, "GC_INTERVAL_S", 0.001)
    monkeypatch.setattr(tuning, "FULL_GC_INTERVAL_S_MAX", 0.002)
    thresholds = gc.get_threshold()
    collector = asyncio.create_task(tuning.collect_garbage())
    try:
        for _ in range(2):
            cycle = Cycle()
            reference = weakref.ref(cycle)
            gc.collect(1)  # makes it old
            del cycle
            await until(lambda freed=reference: freed() is None, "the cycle is freed", 20)
    finally:
        collector.cancel()
        gc.set_threshold(*thresholds)
