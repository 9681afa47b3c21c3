"""Settings for a process that runs only a node."""

import asyncio
import ctypes
import gc
import random
import sys
import time
from contextlib import suppress

from dynamo_node.network import descriptors

SWITCH_INTERVAL_S = 0.0005
"""How long the event loop may hold the GIL while a storage thread waits. LMDB releases the GIL
after every item, so Python's default of 5 ms makes checkpoints under load 20 times slower."""
MALLOC_KEEP_BYTES = 32 << 20
GC_THRESHOLD = 20_000
"""New objects between two collections. Raising it lengthens their pauses."""
GC_INTERVAL_S = 1.0
GC_GROWTH = 1.25
"""A full collection follows once the heap exceeds its earlier live size by this factor. Raising it
keeps more garbage; lowering it pauses a growing node more often."""
GC_TIME_SHARE = 1 / 5000
"""Full collections also recur, and take about this share of the time: every 100 s if one takes
20 ms. Raising it frees old cycles sooner, and pauses the node more often."""
FULL_GC_INTERVAL_S_MIN = 10.0
FULL_GC_INTERVAL_S_MAX = 600.0
_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3


def tune_process() -> None:
    """Call it after the imports."""
    descriptors.raise_open_files_limit()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    _keep_freed_memory()
    _tune_garbage_collector()


async def collect_garbage() -> None:
    """Keep the young generations small, so that no burst has to collect a large one.

    Python counts new objects less freed ones. A steady load replaces every cached object without
    raising that count, and the next burst would then pause all replicas for up to 100 ms.

    Connections, requests and epochs leave no cycles, so full collections are a safety net. They
    also follow a timer, because the count of blocks overlooks large objects, and is always 0 with
    PYTHONMALLOC=malloc.
    """
    gc.set_threshold(GC_THRESHOLD, 20, 1 << 30)
    live_blocks = sys.getallocatedblocks()
    wait_s = _draw_full_interval_s(0.0)
    while True:
        await asyncio.sleep(GC_INTERVAL_S)
        wait_s -= GC_INTERVAL_S
        gc.collect(1)
        if wait_s <= 0 or sys.getallocatedblocks() > GC_GROWTH * live_blocks:
            began_s = time.thread_time()
            gc.collect()
            _return_freed_memory()
            wait_s = _draw_full_interval_s(time.thread_time() - began_s)
            live_blocks = max(live_blocks, sys.getallocatedblocks())


def _draw_full_interval_s(took_s: float) -> float:
    """Vary the interval, so that nodes that started together do not pause together."""
    interval_s = min(max(took_s / GC_TIME_SHARE, FULL_GC_INTERVAL_S_MIN), FULL_GC_INTERVAL_S_MAX)
    return interval_s * random.uniform(0.5, 1.5)


def _keep_freed_memory() -> None:
    """Stop glibc from returning freed frame buffers to the OS, which causes most page faults."""
    with suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_TRIM_THRESHOLD, MALLOC_KEEP_BYTES)
        mallopt(_MMAP_THRESHOLD, MALLOC_KEEP_BYTES)


def _return_freed_memory() -> None:
    """Otherwise each larger burst would raise the node's memory for good."""
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(0)


def _tune_garbage_collector() -> None:
    """Collect rarely and skip startup objects: the hot path creates many tuples but no cycles."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)
