"""What an update function, on any kind of table, may return in place of a value."""

from typing import Final

from dynamo.errors import InvalidRequest


class Keep:
    """The type of KEEP, which writes nothing."""

    def __repr__(self) -> str:
        return "KEEP"

    __reduce__ = __repr__  # the name of the constant


class Delete:
    """The type of DELETE, which deletes the item."""

    def __repr__(self) -> str:
        return "DELETE"

    __reduce__ = __repr__  # the name of the constant


KEEP: Final = Keep()
DELETE: Final = Delete()


def check_returned(result: object, *, had_value: bool) -> None:
    """Refuse a forgotten `return`. `had_value`: the function got a value other than None."""
    if result is None and had_value:
        raise InvalidRequest(
            "the update function returned None; return the new value, KEEP or DELETE"
        )
