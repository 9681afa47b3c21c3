"""Errors and warnings of the file readers."""

import logging
from typing import Any

from dynamo.toolkit.terminal import escape_controls


class InputError(ValueError):
    """A file cannot be read. `line` counts from 1 and is None if the whole file is affected."""

    def __init__(self, file: str, line: int | None, problem: str) -> None:
        super().__init__(file, line, problem)
        self.file = file
        self.line = line
        self.problem = problem

    def __str__(self) -> str:
        where = self.file if self.line is None else f"{self.file}, line {self.line}"
        return f"{where}: {self.problem}"


class TooLarge(InputError):
    """A record would not fit in memory."""


class BadRecord(dict[str, Any]):
    """Stands for an unreadable record after which reading can continue. It has no fields."""

    def __init__(self, error: InputError) -> None:
        self.error = error


def warn(file: str, message: str) -> None:
    """Report an assumption. It goes to stderr unless the program has configured logging."""
    logging.getLogger("dynamo.inputs").warning(escape_controls(f"{file}: {message}"))
