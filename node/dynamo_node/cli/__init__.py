"""The entry point of `dynamo-node`, which maps errors to exit statuses.

0 success · 1 failure · 2 invalid usage or configuration · 3 the node has left the cluster
"""

import sys
from collections.abc import Sequence
from typing import NoReturn

from dynamo.toolkit.process.command import INVALID_USAGE, Command

_EXTRA = ("yaml", "structlog", "uvloop", "lmdb", "grpc", "prometheus_client")
"""Modules installed by the `node` extra."""


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run `dynamo-node` and exit."""
    command = Command("dynamo-node", "node", _EXTRA)
    command.require_extra()

    from dynamo.config import ConfigError
    from dynamo_node.cli.commands import app
    from dynamo_node.runtime.directory import CannotStart

    try:
        app(args=arguments)
    except ConfigError as error:
        command.fail(error, INVALID_USAGE)
    except CannotStart as error:
        command.fail(error, error.status)
    except OSError as error:
        command.fail(error)
    sys.exit(0)
