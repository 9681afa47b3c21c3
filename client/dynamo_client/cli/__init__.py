"""The door of `dynamo`: runs the command line and turns errors into exit statuses.

0 done · 1 not applied, or nobody answered · 2 wrong usage · 3 not found · 4 unknown
"""

import os
import sys
from collections.abc import Sequence
from typing import NoReturn

from dynamo_client.cli.application import app
from dynamo_client.cli.commands import documents as cli_documents
from dynamo_client.cli.commands import export as cli_export
from dynamo_client.cli.commands import members as cli_members
from dynamo_client.cli.commands import query as cli_query
from dynamo_client.cli.commands import snapshot as cli_snapshot
from dynamo_client.cli.commands import tables as cli_tables
from dynamo_client.cli.commands import upgrade as cli_upgrade
from dynamo_client.cli.commands import watch as cli_watch

COMMANDS = (
    cli_documents,
    cli_members,
    cli_query,
    cli_export,
    cli_snapshot,
    cli_tables,
    cli_watch,
    cli_upgrade,
)
"""Who adds commands to those of the app, by being imported."""


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run `dynamo` and exit."""
    try:
        app(args=arguments)
    except BrokenPipeError:
        # Whoever read our output has gone; the interpreter would complain while flushing.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(1)
    sys.exit(0)
