"""Terminal output of a supervising command."""

import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

lazy from rich.text import Text

lazy from dynamo.toolkit.terminal.console import SafeConsole


class Reporter:
    """Receives a supervisor's events. Subclasses override the `on_` methods that they need."""

    def __init__(self, command: str) -> None:
        self._command = command
        self._out = SafeConsole(soft_wrap=True)
        self._err = SafeConsole(stderr=True, soft_wrap=True)

    def print_status(self, message: str) -> None:
        """Print a message from the supervisor itself."""
        self._err.print(Text(f"{self._command}: {message}"))

    def on_output(self, name: str, line: str) -> None:
        """A program wrote a line. Runs in a reader thread."""
        self._err.print(Text(f"{name} | {line}"))

    def on_ready(self, name: str, details: Mapping[str, Any]) -> None:
        """A program became ready and reported `details`."""

    def on_all_ready(self, pids: dict[str, int]) -> None:
        """All programs that have not retired are ready. Repeats after each restart."""

    def on_retired(self, name: str) -> None:
        """A program exited permanently, without failing."""

    def on_stopping(self) -> None:
        """The first stop signal arrived."""
        self.print_status("stopping; press Ctrl-C again to kill")


def locate_command(name: str) -> str:
    """Return what the user must type to run one of this installation's commands."""
    installed = Path(sys.executable).with_name(name)
    return name if shutil.which(name) or not installed.exists() else shorten_path(installed)


def shorten_path(path: Path) -> str:
    """Return `path` relative to the working directory, if it is inside it."""
    cwd = Path.cwd()
    return str(path.relative_to(cwd) if path.is_relative_to(cwd) else path)
