"""Make the imports cheaper in a process that runs only a node."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module


@contextmanager
def importing_server() -> Iterator[None]:
    """Import the server's modules in this block. The garbage collector never scans them."""
    gc.disable()
    try:
        _import_plain_structlog()
        yield
    finally:
        gc.freeze()
        gc.enable()


def _import_plain_structlog() -> None:
    """structlog loads rich and Pygments if it can, for tracebacks that a node never shows."""
    if "rich" in sys.modules:
        return
    sys.modules["rich"] = None  # type: ignore[assignment]
    try:
        import_module("structlog")
    finally:
        del sys.modules["rich"]
