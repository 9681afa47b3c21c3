"""The result with which an update function, on any kind of table, writes nothing."""

from typing import Final


class Keep:
    """The type of KEEP."""

    def __repr__(self) -> str:
        return "KEEP"


KEEP: Final = Keep()
