"""Read YAML with PyYAML, and add line numbers and bounds on nesting and alias expansion.

The nodes are checked before PyYAML constructs their values, because it forgets line numbers, lets a
repeated key win silently and expands merge keys without a bound.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.text import read_text

DEPTH_MAX = 32
"""Deeper nesting is refused, which also stops an alias that contains itself."""
ALIAS_VALUES_MAX = 50_000
"""How many values aliases may add to a document."""
VALUES_MAX, CHARS_MAX = 40_000, 1 << 20
"""Of a document. PyYAML takes about two seconds for either."""

_NUMBER_CHARS = 100
_TOO_DEEP = f"this is nested too deeply; at most {DEPTH_MAX} levels are allowed"
_TAG = "tag:yaml.org,2002:"
_EXPONENT = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)[eE][-+]?\d{1,3}")


class YamlError(InputError):
    """Invalid YAML. `path` holds the keys that lead to the value, joined by dots."""

    def __init__(self, file: str, line: int, problem: str, path: str = "") -> None:
        super().__init__(file, line, problem)
        self.path = path


class YamlDocument(NamedTuple):
    """A document's value, and the line of each key by its path."""

    value: Any
    lines: dict[str, int]


def read_yaml(file: Path) -> Any:
    """Return the value of a file of numeric data. Raises InputError or OSError."""
    return parse_yaml(read_text(file), str(file), is_numeric=lambda path: True).value


def parse_yaml(text: str, file: str, is_numeric: Callable[[str], bool]) -> YamlDocument:
    """Parse one document. Raises YamlError.

    `is_numeric` selects the paths where `1e3` is a number, as in YAML 1.2. Elsewhere it is text, as
    in YAML 1.1, because a hexadecimal id can look the same.
    """
    if len(text) > CHARS_MAX:
        raise YamlError(file, 1, f"longer than {CHARS_MAX:,} characters; check the file's format")
    try:
        loader = _Loader(text, file, is_numeric)
        return YamlDocument(loader.get_single_data(), loader.lines)
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        problem = f"this is not YAML: {getattr(error, 'problem', error)}"
        if r"'\t'" in problem:
            problem += "; use spaces instead of tabs"
        raise YamlError(file, mark.line + 1 if mark else 1, problem) from error


class _Loader(yaml.SafeLoader):
    def __init__(self, text: str, file: str, is_numeric: Callable[[str], bool]) -> None:
        super().__init__(text)
        self._file = file
        self._is_numeric = is_numeric
        self._depth = self._values = self._visits = 0
        self.lines: dict[str, int] = {}

    def compose_node(self, parent: yaml.Node | None, index: yaml.Node | int | None) -> yaml.Node:
        self._values += 1
        if self._depth > DEPTH_MAX or self._values > VALUES_MAX:
            problem = _TOO_DEEP if self._depth > DEPTH_MAX else f"more than {VALUES_MAX:,} values"
            raise YamlError(self._file, self.line + 1, problem)
        self._depth += 1
        node = super().compose_node(parent, index)
        self._depth -= 1
        return node

    def construct_document(self, node: yaml.Node) -> Any:
        self._check(node, "", 0)
        return super().construct_document(node)

    def _check(self, node: yaml.Node, path: str, depth: int) -> None:
        self._visits += 1
        if depth > DEPTH_MAX:
            raise self._error(node, path, _TOO_DEEP)
        if self._visits > self._values + ALIAS_VALUES_MAX:
            problem = f"aliases expand to more than {ALIAS_VALUES_MAX:,} values; nest fewer of them"
            raise self._error(node, path, problem)
        if isinstance(node, yaml.MappingNode):
            self._check_mapping(node, path, depth + 1)
        elif isinstance(node, yaml.ScalarNode):
            self._check_scalar(node, path)
        else:
            for child in node.value:
                self._check(child, path, depth + 1)

    def _check_scalar(self, node: yaml.ScalarNode, path: str) -> None:
        if len(node.value) > _NUMBER_CHARS:
            if node.tag.endswith((":int", ":float")):
                problem = f"the number has over {_NUMBER_CHARS} digits; quote it"
                raise self._error(node, path, problem)
        elif not node.style and _EXPONENT.fullmatch(node.value) and self._is_numeric(path):
            number = float(node.value)
            self.constructed_objects[node] = int(number) if number.is_integer() else number
        try:
            self.construct_object(node)
        except (yaml.YAMLError, ValueError, LookupError, AttributeError) as error:
            reason = getattr(error, "problem", None) or repr(node.value[:40])
            raise self._error(node, path, f"invalid value: {reason}") from error

    def _check_mapping(self, mapping: yaml.MappingNode, path: str, depth: int) -> None:
        """Merged keys come first, so that the mapping's own keys replace their lines."""
        own: set[str] = set()
        for key, value in sorted(mapping.value, key=lambda pair: pair[0].tag != f"{_TAG}merge"):
            if key.tag == f"{_TAG}merge":
                self._check(value, path, depth)
                continue
            if key.tag != f"{_TAG}str" or not isinstance(key, yaml.ScalarNode):
                self._check(key, path, depth)
                shown = self.construct_object(key, deep=True)
                raise self._error(key, path, f"the key {shown!r} is not text; put it in quotes")
            inner = f"{path}.{key.value}" if path else key.value
            if inner in own:
                problem = f"this key is already on line {self.lines[inner]}; one would be lost"
                raise self._error(key, inner, problem)
            own.add(inner)
            self.lines[inner] = key.start_mark.line + 1
            self._check(value, inner, depth)

    def _error(self, node: yaml.Node, path: str, problem: str) -> YamlError:
        return YamlError(self._file, node.start_mark.line + 1, problem, path)
