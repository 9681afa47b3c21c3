"""A configuration file as plain values, with the line of each.

Paths are keys joined by dots, as in `ConfigError.path`.
"""

import re
from dataclasses import dataclass
from typing import Any

from dynamo.config import ConfigError
from dynamo.toolkit.inputs.yaml_files import YamlError, parse_yaml

_NUMERIC_PATH = re.compile(r"(^|\.)(limits|delays_ms)\.\w+$|(_ms|_max|_min|_share|\.weight)$")
"""Settings in which `1e3` is a number. In a name or an id it is text."""


class ConfigFileError(ConfigError):
    """An error with its location: `cluster.yml:17: tables.cart.w: W=4 is above N=3; …`."""

    def __init__(self, file: str, line: int, path: str, sentence: str) -> None:
        super().__init__(path, sentence)
        self.file = file
        self.line = line

    def __str__(self) -> str:
        where = f"{self.path}: " if self.path else ""
        return f"{self.file}:{self.line}: {where}{self.sentence}"


@dataclass(frozen=True)
class ConfigTree:
    """The file's values, and the lines of their keys by path."""

    file: str
    values: dict[str, Any]
    lines: dict[str, int]

    def line(self, path: str) -> int:
        """Return the line of `path`, of the default it inherits, or of its nearest parent."""
        kind, _, rest = path.partition(".")
        if path not in self.lines and kind in ("nodes", "tables") and "." in rest:
            default = f"defaults.{kind[:-1]}.{rest.rpartition('.')[2]}"
            if default in self.lines:
                return self.lines[default]
        while path and path not in self.lines:
            path = path.rpartition(".")[0]
        return self.lines.get(path, 1)


def read_tree(text: str, file: str) -> ConfigTree:
    """Parse `text`. Raises ConfigFileError for invalid YAML and duplicate or non-string keys."""
    try:
        values, lines = parse_yaml(text, file, lambda path: bool(_NUMERIC_PATH.search(path)))
    except YamlError as error:
        raise ConfigFileError(file, error.line or 1, error.path, error.problem) from error
    if not isinstance(values, dict):
        raise ConfigFileError(file, 1, "", "expected `cluster:`, `nodes:` and `tables:`")
    return ConfigTree(file, values, lines)
