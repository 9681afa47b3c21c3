"""What is said when somebody follows the changes of a table (dynamo.coordination.reads.watch).

client ── Watch ─────▶ coordinator ── ChangesRequest ──▶ every member
       ◀─ WatchResponse ── one page    ◀─ ChangesResponse ───
"""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.strong import BallotFields, is_ballot
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import Actor, ItemKey, TableId

WATCH, WATCH_RESPONSE, CHANGES_REQUEST, CHANGES_RESPONSE = range(100, 104)


class Watch(NamedTuple):
    """Which items of a table were written behind a cursor (empty: from now on)? Answered at once if
    there are any, else when there are, or when the time is over."""

    kind: int
    id: int
    deadline_ms: int
    table: TableId
    cursor: bytes


class WatchResponse(NamedTuple):
    """Items that were written, each once, in the order of their keys, and the cursor behind that;
    `left`: how many more writes one of the members has to tell. `marks`: of each strong item the
    highest ballot under which a member has accepted it."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]
    cursor: bytes
    left: int
    marks: tuple[BallotFields, ...] = ()


class ChangesRequest(NamedTuple):
    """What of a table did you make durable behind `position`, in the life of `actor`? Wait for it
    if there is nothing yet. Said again with `wait_ms` 0: answer now."""

    kind: int
    id: int
    table: TableId
    actor: Actor
    position: int
    wait_ms: int


class ChangesResponse(NamedTuple):
    """These, as far as `upto` (dynamo.model.cursors.MemberChanges); `marks` as of `WatchResponse`."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]
    actor: Actor
    upto: int
    left: int
    reaches: bool
    marks: tuple[BallotFields, ...] = ()


StreamMessage: TypeAlias = Watch | WatchResponse | ChangesRequest | ChangesResponse


def _holds_keys(raw: tuple[Any, ...]) -> bool:
    keys, marks = raw[2], raw[-1]
    marked = all(map(is_ballot, marks)) and len(marks) in (0, len(keys))
    return marked and all(type(key) is bytes and len(key) >= ITEM_KEY_BYTES_MIN for key in keys)


STREAMS: tuple[
    tuple[int, type[StreamMessage], tuple[type, ...], Callable[[tuple[Any, ...]], bool] | None], ...
] = (
    (WATCH, Watch, (int, int, int, bytes), None),
    (WATCH_RESPONSE, WatchResponse, (int, tuple, bytes, int, tuple), _holds_keys),
    (CHANGES_REQUEST, ChangesRequest, (int, int, str, int, int), lambda raw: raw[4] >= 0),
    (CHANGES_RESPONSE, ChangesResponse, (int, tuple, str, int, int, bool, tuple), _holds_keys),
)
"""(kind, class, types of its fields after the kind, what types alone do not say)."""
