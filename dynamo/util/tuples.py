"""Fast construction, comparison and type checks of tuples, for the hot path.

A named tuple's constructor is a Python function even in compiled modules. Calling `tuple.__new__`
skips it but does not check the field count, so use the constructor everywhere else.
"""

from typing import Any, Final, Protocol, TypeVar, cast

Kind = TypeVar("Kind")


class _TupleConstructor(Protocol):
    """The signature of `tuple.__new__`."""

    def __call__(self, kind: type[Kind], fields: tuple[Any, ...]) -> Kind:
        """Build a named tuple from all its fields."""


new_tuple: Final = cast(_TupleConstructor, tuple.__new__)


def list_appended[Kind](
    before: tuple[Kind, ...], after: tuple[Kind, ...]
) -> tuple[Kind, ...] | None:
    """Return what `after` appends to `before`, or None if it differs in any other way.

    Elements that both share are compared by identity, which runs no Python code.
    """
    return after[len(before) :] if after[: len(before)] == before else None


def has_types(fields: tuple[Any, ...], types: tuple[type, ...], others: tuple[type, ...]) -> bool:
    """Return whether each field has exactly the type at its position in `types` or `others`.

    Every incoming message passes here. Compiled, this loop takes 50 ns for a Put; looking up a
    tuple of types in a set takes 600 ns.
    """
    if len(fields) != len(types):
        return False
    for index, field in enumerate(fields):
        if type(field) is not types[index] and type(field) is not others[index]:
            return False
    return True
