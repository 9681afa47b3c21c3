"""A node's own collector frees old cycles once they make the heap grow."""

import asyncio
import gc
import sys
import weakref

import pytest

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
        if sys.version_info < (3, 14):  # whose young collections may free old cycles
            assert reference() is not None
        ballast = [object() for _ in range(sys.getallocatedblocks() // 2)]
        await let_it_run()
        assert (reference(), bool(ballast)) == (None, True)
    finally:
        collector.cancel()
        gc.set_threshold(*thresholds)
