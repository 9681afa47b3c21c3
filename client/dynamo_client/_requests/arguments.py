"""What a caller gave, looked at: a wrong argument costs no round trip.

It is an `object` until then: a compiled function would meet anything else with a bare TypeError.
"""

from dynamo.config import TableConfig
from dynamo.errors import InvalidContext, InvalidQuorum, InvalidRequest


def as_key(key: object) -> bytes:
    """What a caller gave as a key or a sort key. Raises InvalidRequest."""
    if type(key) is str:
        try:
            return key.encode()
        except UnicodeEncodeError as error:
            raise InvalidRequest(f"the key is no text: {error.reason}") from None
    if type(key) is bytes:
        return key
    raise InvalidRequest(f"a key is str or bytes, not {type(key).__name__}")


def as_context(given: object) -> bytes | None:
    """What a caller gave as a context. Raises InvalidContext."""
    if given is None or type(given) is bytes:
        return given
    raise InvalidContext(f"a context is bytes, not {type(given).__name__}")


def as_quorum(letter: str, wanted: object, table: TableConfig) -> int:
    """What a caller gave as R or W; None: the table's. Raises InvalidQuorum."""
    if wanted is None:
        return table.r if letter == "R" else table.w
    n = table.n - table.extra
    if type(wanted) is not int or not 1 <= wanted <= n:
        raise InvalidQuorum(f"{letter}={wanted} is not within 1 to N={n}")
    return wanted


def as_flag(name: str, given: object) -> bool:
    """What a caller gave for yes or no. Raises InvalidRequest."""
    if type(given) is not bool:
        raise InvalidRequest(f"{name} is True or False, not {given!r}")
    return given
