"""The entry point of the `dynamo` command."""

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
        app(args=arguments)
    except BrokenPipeError:
        # The reader closed the pipe; keep the interpreter's final flush from failing too.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
    sys.exit(0)
