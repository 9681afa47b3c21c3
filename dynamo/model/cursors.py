"""Who follows the changes of a table: how far, and from whom it can go on.

    cursor = {n1/a: 812, n2/c: 97, n3/b: 430}      a vector of dots: who made it durable, and when

Each member numbers what it makes durable, in one order for all its partitions (`ports.Changed`). A
cursor says how far each member's order was told. It names no coordinator and no owner, so any node
goes on from it, by any ring.

Law: let every change that a member made durable before its number in the cursor have been told, or
be held by a later one of the item. Then `advanced` keeps that true, as long as owners take over
from each other what they lack.

A member that cannot say any more what followed its number (a lost disk, a newcomer, an absence that
was too long) is taken up again at its end, once others have told all they have; for an owner of
every partition goes on, and it tells whatever reaches it later. Without such an owner the cursor is
too old: something may have been missed that nobody will tell.

Who owns a partition now may have been none when it was written to, and then tells nothing of what
it was given as a new owner. So after a change of owners a cursor is too old as soon as N members
cannot go on: they may be all that a write was with. And it is where nobody who has a number in it
owns a partition any more.
"""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import NamedTuple
from zlib import crc32

import msgpack

from dynamo.errors import InvalidRequest
from dynamo.model.types import Actor, NodeId

CURSOR_FORMAT = b"\x03"
"""Another one than that of a place between two items (dynamo.model.ranges)."""
CURSOR_BYTES_MAX = 64 << 10
"""Some 30 bytes for each member, so more than any honest one has."""
NUMBER_MAX = (1 << 63) - 1
_CHECK_BYTES = 4


class Cursor(NamedTuple):
    """How far each member's order was told."""

    numbers: Mapping[Actor, int]
    epoch: int = 0
    """Of the ring by which it was made: by an older one owners would be passed over."""
    whole: int = 0
    """Of the ring when all who have a number here had last told all they had."""
    gone: int = 0
    """How many have lost theirs since, for they could not go on."""


NOTHING_TOLD = Cursor({})
"""Of who begins now."""


class Owning(NamedTuple):
    """Who holds the items of a table, by the ring in force."""

    epoch: int
    n: int
    quorum: int
    """Of so many owners of an item one has each acknowledged write."""
    fewest: Callable[[AbstractSet[NodeId]], int]
    """How many of some nodes own a partition: that one of which it is the fewest."""
    needed: int = 1
    """So many owners of an item must go on: one where it is told in time what the others have, the
    quorum where nobody repairs it (strong tables)."""

    def covered(self, nodes: AbstractSet[NodeId]) -> bool:
        """Whether enough owners of every partition are among these nodes."""
        return self.fewest(nodes) >= self.needed


class MemberChanges(NamedTuple):
    """How far a member has told its changes."""

    actor: Actor
    upto: int
    left: int
    """How many are behind that."""
    reaches: bool
    """Whether these are all since the cursor's number; if not, `upto` is the end."""


class Missing(Enum):
    """Why there is no next cursor."""

    UNREACHED = "who could go on from the cursor is not reached"
    TOO_OLD = "the cursor is too old: changes behind it may not be known any more"


def advanced(
    cursor: Cursor, told: Mapping[NodeId, MemberChanges], members: Iterable[NodeId], owning: Owning
) -> Cursor | Missing:
    """The cursor behind what was told. Who told nothing keeps its number."""
    numbers, epoch = cursor.numbers, owning.epoch
    if not numbers:
        begun = {each.actor: each.upto for each in told.values()}
        enough = owning.fewest(told.keys()) >= owning.quorum
        return Cursor(begun, epoch, epoch) if enough else Missing.UNREACHED
    next_ = {each.actor: each.upto for each in told.values() if each.reaches}
    went_on = {node for node, each in told.items() if each.reaches}
    silent = set(members) - told.keys()
    kept = {actor: at for actor, at in numbers.items() if node_of(actor) in silent}
    next_ |= kept
    lost = len(numbers.keys() - next_.keys())
    whole, gone = cursor.whole, cursor.gone + lost
    may_be_lost = lost and gone >= owning.n and whole < epoch - 1  # owners change in two epochs
    if may_be_lost or not owning.covered(went_on | {node_of(actor) for actor in kept}):
        return Missing.TOO_OLD
    if lost and not owning.covered(went_on):
        return Missing.UNREACHED
    at_end = {node for node in went_on if not told[node].left}
    if at_end == went_on and not kept:
        whole, gone = epoch, 0
    if at_end == went_on and owning.covered(at_end):
        next_ |= {each.actor: each.upto for each in told.values()}
    return Cursor(next_, epoch, whole, gone)


def node_of(actor: Actor) -> NodeId:
    """The node in one of its lives."""
    return NodeId(actor.rpartition("/")[0])


def number_in(cursor: Cursor, node: NodeId) -> tuple[Actor, int]:
    """A node's life and number; of none if it has no place in the cursor."""
    numbers = cursor.numbers.items()
    return next(((actor, at) for actor, at in numbers if node_of(actor) == node), NOBODY)


NOBODY: tuple[Actor, int] = (Actor(""), 0)


def encode_cursor(cursor: Cursor) -> bytes:
    """Opaque for who holds it; equal for equal cursors."""
    return sealed(msgpack.packb((dict(sorted(cursor.numbers.items())), *cursor[1:])))


def sealed(packed: bytes) -> bytes:
    """What is in a cursor, with its format and a check."""
    body = CURSOR_FORMAT + packed
    return body + crc32(body).to_bytes(_CHECK_BYTES, "big")


def decode_cursor(data: bytes) -> Cursor:
    """The inverse; of no bytes NOTHING_TOLD. Raises InvalidRequest for what was cut, altered or
    forged."""
    if not data:
        return NOTHING_TOLD
    body, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
    whole = crc32(body).to_bytes(_CHECK_BYTES, "big") == check
    if len(data) > CURSOR_BYTES_MAX or not whole or body[:1] != CURSOR_FORMAT:
        raise InvalidRequest(_NO_CURSOR)
    try:
        numbers, epoch, whole, gone = msgpack.unpackb(body[1:])
        named = all(type(actor) is str for actor in numbers)
        if named and all(map(_is_number, (*numbers.values(), epoch, whole, gone))):
            return Cursor(numbers, epoch, whole, gone)
    except (ValueError, TypeError, AttributeError):  # other parts, or of another kind
        pass
    raise InvalidRequest(_NO_CURSOR)


def _is_number(at: object) -> bool:
    return type(at) is int and 0 <= at <= NUMBER_MAX


_NO_CURSOR = "a cursor is what an earlier watch of a table has given"
