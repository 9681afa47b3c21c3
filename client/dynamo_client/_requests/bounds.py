"""The sort keys that a query selects, in the spellings that every table kind accepts."""

from collections.abc import Mapping
from typing import Any, TypedDict

from dynamo.errors import InvalidRequest


class Bounds(TypedDict, total=False):
    """The sort keys that a query selects. None is the same as leaving one out."""

    gt: Any
    ge: Any
    lt: Any
    le: Any
    prefix: Any


def merge_bounds(start: Any, stop: Any, bounds: Mapping[str, Any]) -> dict[str, Any]:
    """Return the bounds that are set, `start` as `ge` and `stop` as `lt`. Raises InvalidRequest."""
    if unknown := bounds.keys() - Bounds.__annotations__.keys():
        known = ", ".join(Bounds.__annotations__)
        raise InvalidRequest(f"unknown option {min(unknown)}; the bounds are {known}")
    merged = {name: bound for name, bound in bounds.items() if bound is not None}
    if isinstance(start, (str, bytes)) and not start:
        start = None
    for synonym, name, bound in (("start", "ge", start), ("stop", "lt", stop)):
        if bound is not None:
            if name in merged:
                raise InvalidRequest(f"{synonym} and {name} mean the same; pass only one")
            merged[name] = bound
    return merged
