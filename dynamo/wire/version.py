"""The version line printed by `--version`."""

import platform
from importlib.metadata import PackageNotFoundError, version

from dynamo.model import causal_history
from dynamo.protocol import PROTOCOL_MAX

DISTRIBUTION = "dynamo-kv"


def version_of(program: str) -> str:
    """Return a line such as `dynamo 0.1.0 (protocol 10, compiled core, CPython 3.11.7)`."""
    try:
        number = version(DISTRIBUTION)
    except PackageNotFoundError:
        number = "not installed"
    core = "pure Python" if causal_history.__file__.endswith(".py") else "compiled"
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"{program} {number} (protocol {PROTOCOL_MAX}, {core} core, {python})"
