"""Helpers for passing tables to another process.

Invariant: a pickle holds a connection's options, never its sockets or cached items, and unpickling
does no I/O, because an error at that point would kill a pool's worker. A table therefore keeps the
call that opens it as a `partial`, not as a closure.
"""

from operator import attrgetter
from typing import Any, NoReturn


def call_method(owner: object, path: str, /, *args: Any, **kwargs: Any) -> Any:
    """Call a method by its dotted path, which is looked up anew for each connection."""
    return attrgetter(path)(owner)(*args, **kwargs)


def refuse_pickling(table: Any) -> NoReturn:
    """The `__reduce__` of a table that belongs to one asyncio connection."""
    raise TypeError(
        f"cannot pickle the table {table.name}, which belongs to one event loop; "
        "open it with dynamo_client.Client instead of connect"
    )
