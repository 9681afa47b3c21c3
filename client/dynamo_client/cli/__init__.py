"""The `dynamo` command. This module is its entry point."""

import errno
import os
import sys
from collections.abc import Sequence
from typing import NoReturn

from dynamo_client.cli.application import app
from dynamo_client.cli.commands import (  # noqa: F401 (importing a module registers its commands)
    audit,
    backup,
    batches,
    compaction,
    doctor,
    documents,
    export,
    items,
    load,
    members,
    query,
    regions,
    repair,
    snapshot,
    status,
    tables,
    upgrade,
    users,
    watch,
)


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run `dynamo` and exit."""
    try:
        # On Windows, Typer would expand *, ~, $ and % in keys and values, even in quoted ones.
        app(args=arguments, windows_expand_args=False)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            print(f"dynamo: a write failed: {error.strerror}; free some space", file=sys.stderr)
        elif not _is_closed_pipe(error):
            raise
        _discard_unwritable_output()
        sys.exit(1)
    sys.exit(0)


def _discard_unwritable_output() -> None:
    """Keep the interpreter's final flush from failing too."""
    try:
        sys.stdout.flush()
    except OSError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _is_closed_pipe(error: OSError) -> bool:
    if sys.platform == "win32" and error.errno == errno.EINVAL:
        # That is how the C runtime reports it. Errors of paths and sockets have more details.
        return error.filename is None and error.winerror is None and not sys.stdout.isatty()
    return isinstance(error, BrokenPipeError)
