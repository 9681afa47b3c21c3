"""Console script entry points. Ctrl-C exits with status 130 and no traceback at any moment,
including imports and interpreter shutdown.

A command that must clean up first, such as a node, installs its own handler.
"""

import os
import signal
import sys
from functools import partial
from importlib import import_module
from typing import NoReturn

from dynamo.toolkit.process.gc_tuning import reduce_gc_work
from dynamo.toolkit.process.platforms import require_posix
from dynamo.toolkit.terminal.encoding import configure_output

INTERRUPTED = 130
"""The shell's exit status for SIGINT."""


def run_command(module: str, *, default_gc: bool = False) -> NoReturn:
    """Import `module`, run its `main` and exit. `default_gc` skips `reduce_gc_work`."""
    if module != "dynamo_client.cli":
        require_posix("this command", SystemExit)
    if not default_gc:
        reduce_gc_work()
    handles_sigint = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if handles_sigint:  # Background jobs ignore SIGINT.
        signal.signal(signal.SIGINT, _exit_immediately)
    try:
        configure_output()
        main = import_module(module).main
        if handles_sigint:
            signal.signal(signal.SIGINT, signal.default_int_handler)
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    finally:
        if handles_sigint:
            signal.signal(signal.SIGINT, _exit_immediately)


def _exit_immediately(*_: object) -> NoReturn:
    """Raising would print a traceback from a finalizer or exit hook, and no cleanup is due."""
    os._exit(INTERRUPTED)


dynamo = partial(run_command, "dynamo_client.cli")
dynamo_node = partial(run_command, "dynamo_node.cli")
dynamo_shop = partial(run_command, "dynamo_shop.cli")
# Benchmarks measure the client with the settings of an ordinary program.
dynamo_bench = partial(run_command, "dynamo_bench.cli", default_gc=True)
dynamo_ddb = partial(run_command, "dynamo_ddb.cli")
