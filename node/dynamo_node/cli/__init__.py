"""The entry point of `dynamo-node`, which maps errors to exit statuses.

0 success · 1 failure · 2 invalid usage or configuration · 3 the node has left the cluster
"""

import os
import sys
from collections.abc import Sequence
from typing import Any, NoReturn

lazy import typer

from dynamo.toolkit.process.command import INTERRUPTED, INVALID_USAGE, Command

_EXTRA = ("yaml", "structlog", "uvloop", "lmdb", "grpc", "prometheus_client")
"""Modules installed by the `node` extra."""


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run `dynamo-node` and exit."""
    command = Command("dynamo-node", "node", _EXTRA)
    command.require_extra()

    from dynamo.config import ConfigError
    from dynamo_node.runtime.directory import CannotStart

    try:
        _run_node_directly(sys.argv[1:] if arguments is None else arguments)
        from dynamo_node.cli.commands import app

        app(args=arguments)
    except ConfigError as error:
        command.fail(error, INVALID_USAGE)
    except CannotStart as error:
        command.fail(error, error.status)
    except OSError as error:
        command.fail(error)
    sys.exit(0)


def _run_node_directly(words: Sequence[str]) -> None:
    """Run a node and exit, if `words` are a plain and valid `run` command."""
    if not words or words[0] != "run":
        return
    from dynamo_node.cli.plain_options import parse_plain_options
    from dynamo_node.cli.run import run

    arguments: Any = parse_plain_options(run, words[1:], os.environ)
    if arguments is None:
        return
    try:
        run(**arguments)
    except KeyboardInterrupt:
        sys.exit(INTERRUPTED)
    except Exception as error:
        # Nothing has been done before a BadParameter, and Typer reports it with the usage.
        if not isinstance(error, typer.BadParameter):
            raise
