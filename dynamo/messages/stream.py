"""What is said when somebody follows the changes of a table (dynamo.coordination.reads.watch).

client ── Watch ─────▶ coordinator ── ChangesRequest ──▶ every member
       ◀─ WatchResponse ── one page    ◀─ ChangesResponse ───
"""

from typing import Any, NamedTuple

from dynamo.messages.registry import declare
from dynamo.messages.strong import BallotFields, is_ballot
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import Actor, ItemKey, TableId


def _holds_keys(raw: tuple[Any, ...]) -> bool:
    keys, marks = raw[2], raw[-1]
    marked = all(map(is_ballot, marks)) and len(marks) in (0, len(keys))
    return marked and all(type(key) is bytes and len(key) >= ITEM_KEY_BYTES_MIN for key in keys)


class Watch(NamedTuple):
    """Which items of a table were written behind a cursor (empty: from now on)? Answered at once if
    there are any, else when there are, or when the time is over."""

    kind: int
    id: int
    deadline_ms: int
    table: TableId
    cursor: bytes


WATCH = declare(Watch, 100, from_clients=True)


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


WATCH_RESPONSE = declare(WatchResponse, 101, check=_holds_keys)


class ChangesRequest(NamedTuple):
    """What of a table did you make durable behind `position`, in the life of `actor`? Wait for it
    if there is nothing yet. Said again with `wait_ms` 0: answer now."""

    kind: int
    id: int
    table: TableId
    actor: Actor
    position: int
    wait_ms: int


CHANGES_REQUEST = declare(ChangesRequest, 102, check=lambda raw: raw[4] >= 0)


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


CHANGES_RESPONSE = declare(ChangesResponse, 103, check=_holds_keys)
