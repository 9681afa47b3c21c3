"""The shared parts of the commands' `main` functions."""

import sys
from collections.abc import Iterable
from importlib.util import find_spec
from typing import NoReturn

from dynamo.toolkit.process.extras import format_install_line
from dynamo.toolkit.terminal import escape_controls

FAILED, INVALID_USAGE = 1, 2


class Command:
    """A console script that needs the modules of an install extra."""

    def __init__(self, name: str, extra: str, modules: Iterable[str]) -> None:
        self._name, self._extra, self._modules = name, extra, modules

    def require_extra(self) -> None:
        """Exit if a module is missing. Call it before importing what needs them."""
        if missing := ", ".join(name for name in self._modules if find_spec(name) is None):
            self.fail(f"{missing} not installed; {format_install_line(self._extra)}")

    def fail(self, problem: Exception | str, status: int = FAILED) -> NoReturn:
        """Write the problem to stderr, and exit."""
        if isinstance(problem, OSError) and problem.filename:
            problem = f"{problem.filename} cannot be used: {problem.strerror}"
        sys.stderr.write(f"{self._name}: {escape_controls(str(problem))}\n")
        sys.exit(status)
