"""Entry point of `dynamo-bench`. Exit status: 0 success, 1 failure, 2 usage error."""

import sys
from collections.abc import Sequence
from typing import NoReturn

from dynamo.toolkit.process.command import Command

_EXTRA = ("lmdb", "matplotlib", "numpy", "prometheus_client", "psutil", "uvloop")
"""Modules that only the `bench` extra installs."""


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run `dynamo-bench` and exit."""
    command = Command("dynamo-bench", "bench", _EXTRA)
    command.require_extra()

    from dynamo.toolkit.inputs.errors import InputError
    from dynamo_bench.cli.commands import app
    from dynamo_bench.harness.cluster import CannotMeasure
    from dynamo_bench.harness.result import BadResultFile
    from dynamo_bench.harness.retail.dataset import BadRetailFile
    from dynamo_bench.performance.retail.replay import ReplayTimeout, TableNotEmpty
    from dynamo_client import DynamoError

    try:
        app(args=arguments)
    except (TableNotEmpty, BadResultFile, BadRetailFile, CannotMeasure, InputError) as error:
        command.fail(error)
    except (DynamoError, ReplayTimeout, OSError) as error:
        command.fail(error)
    sys.exit(0)
