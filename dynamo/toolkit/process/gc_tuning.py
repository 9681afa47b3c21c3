"""Garbage collector settings for commands."""

import atexit
import gc
from collections.abc import Iterator
from contextlib import contextmanager

GC_THRESHOLD = 50_000
"""Allocations between collections. At Python's default, collecting takes a quarter of a start."""


def reduce_gc_work() -> None:
    """Avoid scanning the imported modules again and again during start-up and at exit."""
    gc.set_threshold(GC_THRESHOLD)
    atexit.register(gc.freeze)


@contextmanager
def freeze_new_objects() -> Iterator[None]:
    """Never scan the objects that exist when the block ends, such as a server's modules."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if was_enabled:
            gc.enable()
