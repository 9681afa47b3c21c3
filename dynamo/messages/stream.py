"""Messages for change streams (dynamo.coordination.reads.watch).

Watch ──────────▶ WatchResponse     client to coordinator
ChangesRequest ─▶ ChangesResponse   coordinator to every member
RepairQuery ────▶ RepairAnswer      the same, while a cursor is exposed (model.cursor_progress)
"""

from typing import Any, NamedTuple

from dynamo.messages.permissions import READ_CHANGES
from dynamo.messages.registry import declare
from dynamo.messages.strong import BallotFields, is_ballot
from dynamo.messages.validation import (
    are_keys,
)
from dynamo.model.types import Actor, ItemKey, TableId


def _check_keys(raw: tuple[Any, ...]) -> bool:
    keys, marks = raw[2], raw[-1]
    marked = all(map(is_ballot, marks)) and len(marks) in (0, len(keys))
    return marked and are_keys(keys)


LOG_END = TableId(0)
"""No table has this id. A `ChangesRequest` for it asks only where the member's log ends."""


class Watch(NamedTuple):
    """Long-poll for the keys written after `cursor` (empty: from now)."""

    kind: int
    id: int
    deadline_ms: int
    table: TableId
    cursor: bytes


WATCH = declare(Watch, 100, from_clients=True, permission=READ_CHANGES)


class WatchResponse(NamedTuple):
    """Distinct changed keys in key order, and the next cursor.

    `left` is the largest backlog of any member. In a strong table, `marks` has each item's highest
    accepted ballot.
    """

    kind: int
    id: int
    keys: tuple[ItemKey, ...]
    cursor: bytes
    left: int
    marks: tuple[BallotFields, ...] = ()


WATCH_RESPONSE = declare(WatchResponse, 101, check=_check_keys)


class ChangesRequest(NamedTuple):
    """Long-poll a member for durable writes after `position` in the change log of `actor`.

    Repeating the request with `wait_ms` 0 ends the poll.
    """

    kind: int
    id: int
    table: TableId
    actor: Actor
    position: int
    wait_ms: int


CHANGES_REQUEST = declare(ChangesRequest, 102, check=lambda raw: raw[4] >= 0)


class ChangesResponse(NamedTuple):
    """A member's changes through `upto`; see `MemberChanges` and `WatchResponse`."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]
    actor: Actor
    upto: int
    left: int
    reaches: bool
    marks: tuple[BallotFields, ...] = ()


CHANGES_RESPONSE = declare(ChangesResponse, 103, check=_check_keys)


class RepairQuery(NamedTuple):
    """Ask whether a member has all that its co-owners had when it first saw this `exposure`."""

    kind: int
    id: int
    exposure: int


REPAIR_QUERY = declare(RepairQuery, 108)


class RepairAnswer(NamedTuple):
    """If `is_repaired`, the repaired records are already in the member's change log."""

    kind: int
    id: int
    is_repaired: bool


REPAIR_ANSWER = declare(RepairAnswer, 109)
