"""The bounds of a query, as a range of sort keys."""

from collections.abc import Callable, Mapping
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.transactions.storage.layout import find_prefix_end

BOUNDS = ("gt", "ge", "lt", "le", "prefix")


def find_range(
    bounds: Mapping[str, Any],
    encode: Callable[[Any], bytes],
    encode_next: Callable[[Any], bytes] | None = None,
) -> tuple[bytes, bytes | None]:
    """Return the first sort key within the bounds, and the first beyond them if there is one.

    `encode_next` gives the first key beyond a bound, if that is not its encoding and a zero byte.
    """
    starts, stops = [b""], []
    for name, bound in bounds.items():
        if name not in BOUNDS:
            raise InvalidRequest(f"unknown bound {name}; use gt, ge, lt, le or prefix")
        if bound is None:
            continue
        if name in ("gt", "le"):
            encoded = encode_next(bound) if encode_next else encode(bound) + b"\x00"
        else:
            encoded = encode(bound)
        if name in ("lt", "le"):
            stops.append(encoded)
        else:
            starts.append(encoded)
        if name == "prefix" and (end := find_prefix_end(encoded)):
            stops.append(end)
    return max(starts), min(stops, default=None)
