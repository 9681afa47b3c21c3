"""Where the console commands begin (pyproject.toml): Ctrl-C ends each quietly, at any moment.

    loading, for a second or so ──► the command ──► the end of Python
    Ctrl-C: 130, at once            KeyboardInterrupt: 130        at once

A command that has something to finish first, such as a node, handles the signal by itself.
"""

import os
import signal
import sys
from functools import partial
from importlib import import_module
from typing import NoReturn

INTERRUPTED = 130
"""The exit status, as a shell gives it to what SIGINT ended."""


def begin(module: str) -> NoReturn:
    """Load the command line `module`, run its `main` and exit."""
    is_heard = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if is_heard:  # not of a background job, to which a Ctrl-C does not apply
        signal.signal(signal.SIGINT, _leave)
    try:
        main = import_module(module).main
        if is_heard:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    finally:
        if is_heard:
            signal.signal(signal.SIGINT, _leave)


def _leave(*_: object) -> NoReturn:
    """An exception would be told by whatever it hits; there is nothing to tidy up."""
    os._exit(INTERRUPTED)


dynamo = partial(begin, "dynamo_client.cli")
dynamo_node = partial(begin, "dynamo_node.cli")
dynamo_shop = partial(begin, "dynamo_shop.cli")
dynamo_bench = partial(begin, "dynamo_bench.cli")
