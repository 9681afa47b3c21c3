"""Validate arguments before anything is sent.

Parameters are typed `object` because compiled code would reject other types with a bare TypeError.
"""

from typing import Any, Final

from dynamo.codecs.keys import as_key as as_key
from dynamo.errors import InvalidContext, InvalidQuorum, InvalidRequest
from dynamo.model.table_config import TableConfig
from dynamo.util.builtin_types import to_builtin

TIMEOUT_MS_MAX: Final = 86_400_000.0
"""One day."""
_NUMBER_TYPES: Final = (int, float)


def is_empty(value: object) -> bool:
    """Return whether it is an empty string or empty bytes. `python -b` forbids comparing them."""
    return isinstance(value, (str, bytes, bytearray, memoryview)) and not value


def as_context(value: object) -> bytes | None:
    if value is None or type(value) is bytes:
        return value
    if isinstance(value, bytes):
        return as_context(to_builtin(value))
    if isinstance(value, str) and not value:
        return b""
    raise InvalidContext(f"a context must be bytes, not {type(value).__name__}")


def as_quorum(letter: str, value: object, table: TableConfig) -> int:
    """Return a valid R or W; None selects the table's. Raises InvalidQuorum."""
    if value is None:
        return table.r if letter == "R" else table.w
    if type(value) is not int:
        value = to_builtin(value)
    if type(value) is not int or not 1 <= value <= table.n_least:
        raise InvalidQuorum(f"{letter}={value} is not within 1 to N={table.n_least}")
    return value


def as_timeout_ms(value: Any, name: str = "timeout_ms") -> float:
    is_number = isinstance(value, _NUMBER_TYPES) and value is not True
    if is_number and 0 < value <= TIMEOUT_MS_MAX:
        return float(value)
    raise InvalidRequest(f"{name} must be above 0 and at most {TIMEOUT_MS_MAX:.0f}, not {value!r}")


def as_list(name: str, values: Any) -> list[Any]:
    """Return an iterable's elements. A string is refused: its characters are not what was meant."""
    if isinstance(values, (str, bytes, bytearray, memoryview)):
        raise InvalidRequest(
            f"{name} must be a list, not one {type(values).__name__}; put it in []"
        )
    return list(values)


def as_flag(name: str, value: object) -> bool:
    if type(value) is not bool:
        raise InvalidRequest(f"{name} must be True or False, not {value!r}")
    return value
