"""Keys as callers give them."""

from dynamo.errors import InvalidRequest
from dynamo.util.builtin_types import to_builtin


def as_key(key: object) -> bytes:
    """Return a key or sort key as bytes. Raises InvalidRequest."""
    if type(key) is str:
        try:
            return key.encode()
        except UnicodeEncodeError as error:
            raise InvalidRequest(
                f"the key is not valid Unicode: {error.reason}; pass bytes"
            ) from None
    if type(key) is bytes:
        return key
    if isinstance(key, (str, bytes)):
        return as_key(to_builtin(key))
    remedy = "; pass the sort key separately, as `sort_key`" if type(key) is tuple else ""
    raise InvalidRequest(f"a key must be str or bytes, not {type(key).__name__}{remedy}")
