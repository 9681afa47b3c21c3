"""The version line printed by `--version`."""

import platform
import re
from functools import cache
from importlib.metadata import PackageNotFoundError, distribution

from dynamo.protocol import PROTOCOL_MAX
from dynamo.util.build import BUILD

DISTRIBUTION = "dynamo-kv"


@cache
def installed_version() -> str:
    """Return the release number, such as `0.1.0`."""
    try:
        installed = distribution(DISTRIBUTION)
    except PackageNotFoundError:
        return "not installed"
    # `installed.version` would parse the whole README as an email, at every start of a node.
    field = re.search(r"^Version: (\S+)", installed.read_text("METADATA") or "", re.MULTILINE)
    return field[1] if field else installed.version


def version_of(program: str) -> str:
    """Return a line such as `dynamo 0.2.0 (protocol 10, compiled core, CPython 3.15.1)`."""
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"{program} {installed_version()} (protocol {PROTOCOL_MAX}, {BUILD} core, {python})"
