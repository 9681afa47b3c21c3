"""Tuples by the thousand: made without their constructors, checked field by field.

    made(Dot, (actor, counter))      is      Dot(actor, counter)

A namedtuple's own constructor is a Python function that calls `tuple.__new__`, compiled or not;
here that is called at once. Nobody counts the fields, so elsewhere the plain constructors are used.
"""

from typing import Any, Final, Protocol, TypeVar, cast

Kind = TypeVar("Kind")


class Made(Protocol):
    """What `tuple.__new__` is, as far as it is used."""

    def __call__(self, kind: type[Kind], fields: tuple[Any, ...]) -> Kind:
        """The tuple of that kind, of all its fields."""


made: Final = cast(Made, tuple.__new__)


def has_types(fields: tuple[Any, ...], types: tuple[type, ...], others: tuple[type, ...]) -> bool:
    """Whether there are as many fields as types, each of the one or the other that stands there.

    A loop, because all that a node is told passes here: compiled it takes 50 ns for the 14 fields
    of a Put, where a look into a set of tuples of types takes 600.
    """
    if len(fields) != len(types):
        return False
    for at, field in enumerate(fields):
        if type(field) is not types[at] and type(field) is not others[at]:
            return False
    return True
