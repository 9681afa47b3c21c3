"""The encoding of an index key that has several fields (design/transactions.md#index-keys).

    escaped part · 00 01 · escaped part · 00 01 · … · last part

Invariant: keys sort like the tuples of their encoded parts. A key of one field is just its part.

The DynamoDB gateway limits the fields' combined size, whereas a backfill limits each field. An
existing item may thus be indexed, yet be too large to write again.
"""

from collections.abc import Sequence

from dynamo.model.keys import escape_key

_SEPARATOR = b"\x00\x01"


def join_parts(parts: Sequence[bytes], count: int) -> bytes:
    """Return a key of `count` parts or, given fewer, what lies just below all that start with them.

    A bound on one part thus becomes a bound on the keys whose earlier parts are the given ones.
    """
    escaped = [escape_key(part) for part in parts[: count - 1]]
    return _SEPARATOR.join([*escaped, *parts[count - 1 :]])


def join_range(
    equal: Sequence[bytes], start: bytes | None, stop: bytes | None, count: int
) -> tuple[bytes | None, bytes | None]:
    """Return the range of keys that start with `equal`, and whose next part is in a range.

    Ranges exclude their stop, and None is no bound.
    """
    if stop is not None:
        stop = join_parts([*equal, stop], count)
    elif equal:
        stop = join_parts([*equal[:-1], equal[-1] + b"\x00"], count)
    return join_parts([*equal, start or b""], count) or None, stop
