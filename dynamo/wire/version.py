"""The version line printed by `--version`."""

import platform
import sys
from functools import cache
from glob import iglob
lazy from importlib import metadata

from dynamo.protocol import PROTOCOL_MAX
from dynamo.util.build import BUILD

DISTRIBUTION = "dynamo-kv"


@cache
def installed_version() -> str:
    """Return the release number, such as `0.1.0`."""
    # A wheel's folder names the release. Loading `metadata` would add 15 ms to a node's start.
    prefix, suffix = f"{DISTRIBUTION.replace('-', '_')}-", ".dist-info"
    for folder in sys.path:
        for name in iglob(f"{prefix}*{suffix}", root_dir=folder):
            return name.removeprefix(prefix).removesuffix(suffix)
    try:
        return metadata.version(DISTRIBUTION)
    except metadata.PackageNotFoundError:
        return "not installed"


def version_of(program: str) -> str:
    """Return a line such as `dynamo 0.2.0 (protocol 10, compiled core, CPython 3.15.1)`."""
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"{program} {installed_version()} (protocol {PROTOCOL_MAX}, {BUILD} core, {python})"
