"""Garbage collector settings for commands."""

import atexit
import gc

GC_THRESHOLD = 50_000
"""Allocations between collections. At Python's default, collecting takes a quarter of a start."""


def reduce_gc_work() -> None:
    """Avoid scanning the imported modules again and again during start-up and at exit."""
    gc.set_threshold(GC_THRESHOLD)
    atexit.register(gc.freeze)
