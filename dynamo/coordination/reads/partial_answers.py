"""Chooses among the partial responses of several coordinators to one read.

A coordinator that has lost its links answers from fewer than R owners, although the caller may
reach the others. The caller therefore asks those too, and needs this only if all are partial.
"""

from typing import Final

from dynamo.errors import InvalidContext
from dynamo.messages.kv import PARTIAL_GET_RESPONSE, GetResponse
from dynamo.messages.query import PARTIAL_QUERY_RESPONSE, QueryResponse
from dynamo.records.codec import parse_context

PARTIAL_RESPONSES: Final = (PARTIAL_GET_RESPONSE, PARTIAL_QUERY_RESPONSE)


def choose_newer[T: (GetResponse, QueryResponse)](kept: T | None, other: T) -> T:
    """Return the response that has seen all writes of the other, or else the later write."""
    if kept is None:
        return other
    if isinstance(kept, QueryResponse):
        return other if other.stamp > kept.stamp else kept
    return other if _rank(other, kept) > _rank(kept, other) else kept


def _rank(response: GetResponse, rival: GetResponse) -> tuple[bool, int, int]:
    """With equal histories, a touch may have kept more values alive."""
    try:
        history = parse_context(response.context).history
        has_seen_rival = history.descends(parse_context(rival.context).history)
    except InvalidContext:  # oversized
        has_seen_rival = False
    return has_seen_rival, response.stamp, len(response.payloads)
