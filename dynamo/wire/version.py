"""The version line printed by `--version`."""

import platform
from importlib.metadata import PackageNotFoundError, version

from dynamo.protocol import PROTOCOL_MAX
from dynamo.util.build import BUILD

DISTRIBUTION = "dynamo-kv"


def installed_version() -> str:
    """Return the release number, such as `0.1.0`."""
    try:
        return version(DISTRIBUTION)
    except PackageNotFoundError:
        return "not installed"


def version_of(program: str) -> str:
    """Return a line such as `dynamo 0.2.0 (protocol 10, compiled core, CPython 3.15.1)`."""
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"{program} {installed_version()} (protocol {PROTOCOL_MAX}, {BUILD} core, {python})"
