"""Settings for a process that runs only a node."""

import asyncio
import ctypes
import gc
import sys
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
    """
    gc.set_threshold(GC_THRESHOLD, 20, 1 << 30)
    live_blocks = sys.getallocatedblocks()
    while True:
        await asyncio.sleep(GC_INTERVAL_S)
        gc.collect(1)
        if sys.getallocatedblocks() > GC_GROWTH * live_blocks:
            gc.collect()
            live_blocks = max(live_blocks, sys.getallocatedblocks())


def _keep_freed_memory() -> None:
    """Stop glibc from returning freed frame buffers to the OS, which causes most page faults."""
    with suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        mallopt(_TRIM_THRESHOLD, MALLOC_KEEP_BYTES)
        mallopt(_MMAP_THRESHOLD, MALLOC_KEEP_BYTES)


def _tune_garbage_collector() -> None:
    """Collect rarely and skip startup objects: the hot path creates many tuples but no cycles."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)
