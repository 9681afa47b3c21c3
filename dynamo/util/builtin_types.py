"""Accept subclasses of str, bytes, int and float, such as enums, wherever their base is accepted.

bool is the exception: `w=True` or `ttl=True` is a mistake, although bool is a subclass of int.
"""

from typing import Any, TypeGuard


def is_integer(value: object) -> TypeGuard[int]:
    return isinstance(value, int) and type(value) is not bool


def is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, float) or is_integer(value)


def to_builtin(value: object) -> Any:
    """Convert an instance of such a subclass to its base. Return any other value unchanged."""
    if isinstance(value, str):
        return str.__str__(value)  # `str()` would return an enum member's name
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, float):
        return float(value)
    return int(value) if is_integer(value) else value


def encode_subclass(value: object) -> Any:
    """The `enc_hook` of a msgspec encoder. Raises TypeError for other types."""
    if (builtin := to_builtin(value)) is value:
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return builtin
