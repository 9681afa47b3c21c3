"""Entry point of `dynamo-ddb`. Exit status: 0 success, 1 failure, 2 usage error."""

import sys
from collections.abc import Sequence
from importlib.util import find_spec
from typing import NoReturn

from dynamo.terminal import escape_controls

_EXTRA = ("httptools", "prometheus_client", "structlog", "uvloop")
"""Modules that the `dynamodb` extra installs."""


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run `dynamo-ddb` and exit."""
    if missing := [name for name in _EXTRA if find_spec(name) is None]:
        _exit(1, f"{', '.join(missing)} not installed; pip install 'dynamo-kv[dynamodb]'")

    from dynamo.inputs.errors import InputError
    from dynamo_client import DynamoError, InvalidRequest
    from dynamo_ddb.cli.commands import app
    from dynamo_ddb.errors import DynamoDBError
    from dynamo_ddb.migration.importer import ImportRefused

    try:
        app(args=arguments, prog_name="dynamo-ddb")
    except ImportRefused as error:
        for problem in error.problems:
            print(escape_controls(str(problem)), file=sys.stderr)
        _exit(2, "nothing was imported; correct the input and try again")
    except (DynamoDBError, InputError) as error:
        _exit(2, str(error))
    except (DynamoError, OSError) as error:
        _exit(2 if isinstance(error, InvalidRequest) else 1, str(error))
    sys.exit(0)


def _exit(status: int, message: str) -> NoReturn:
    print(f"dynamo-ddb: {escape_controls(message)}", file=sys.stderr)
    sys.exit(status)
