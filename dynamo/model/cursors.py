"""Change stream cursors: a consumer's position in each member's log.

    cursor = {n1/a: 812, n2/c: 97, n3/b: 430}      actor -> log position

Invariant: every change that a member stored before its position was delivered, or is superseded by
a later change of the item. This relies on owners repairing each other.

Each member has one order for all its partitions (`ports.ChangeLogPage`). A cursor names no
coordinator or owner, so any node can resume it under any ring. `cursor_progress` advances it.
"""

from collections.abc import Callable, Iterable, Mapping
from types import MappingProxyType
from typing import NamedTuple
from zlib import crc32

import msgpack

from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo.model.types import Actor, NodeId

CURSOR_FORMAT = b"\x03"
"""Distinct from the format of query cursors (dynamo.model.ranges)."""
CURSOR_BYTES_MAX = 64 << 10
"""Larger than any valid cursor, which takes about 30 bytes per member."""
NUMBER_MAX = (1 << 63) - 1
UNPLACED = NUMBER_MAX
"""The position of a member that rejoins on the next page. It does not count as a lost position."""
_CHECK_BYTES = 4

Standbys = Mapping[str, Mapping[Actor, int]]
"""By region, positions from which a stream can continue there."""


class Cursor(NamedTuple):
    """The log position up to which each member's changes were delivered."""

    numbers: Mapping[Actor, int]
    epoch: int = 0
    """The ring epoch at creation. Resuming under an older ring would skip owners."""
    whole: int = 0
    """The last epoch in which all members in the cursor were drained, or it was handed over."""
    gone: int = 0
    """How many nodes have lost a position since that epoch."""
    region: str = ""
    """For a local table, the region of the members in `numbers`."""
    standbys: Standbys = MappingProxyType({})
    gone_nodes: tuple[NodeId, ...] = ()
    """The nodes that `gone` counts. Before protocol 19, only a cluster with workers lists them."""
    exposure: int = 0
    """Identifies the skipped changes that only a repair can still report; 0 for none."""


EMPTY_CURSOR = Cursor({})
"""Starts a stream at the current end of each log."""


class FormerLog(NamedTuple):
    """The log of a member that has left, or has lost its disk."""

    member: NodeId
    region: str
    epoch: int
    """The first epoch without the log."""


def retire_positions(cursor: Cursor, joined: Callable[[NodeId], int]) -> Cursor:
    """Rename the actors of nodes that have joined again, so that they count as former members."""
    numbers = {
        Actor(f"{actor}/former") if joined(node_of(actor)) > cursor.epoch else actor: position
        for actor, position in cursor.numbers.items()
    }
    return cursor._replace(numbers=numbers)


def add_former_logs(cursor: Cursor, logs: Iterable[FormerLog]) -> Cursor:
    """Add a lost position for each log that has gone since the cursor, which does not name it."""
    named = {actor.partition("/")[0] for actor in cursor.numbers}
    lost = {
        Actor(f"{log.member}/former"): 0
        for log in logs
        if named
        and log.epoch > cursor.epoch
        and log.member not in named
        and cursor.region in ("", log.region)
    }
    return cursor._replace(numbers={**cursor.numbers, **lost})


def node_of(actor: Actor) -> NodeId:
    """Return the node name in `node/incarnation`."""
    return NodeId(actor.rpartition("/")[0])


def find_position(cursor: Cursor, node: NodeId) -> tuple[Actor, int]:
    """Return the node's actor and position in the cursor, or an empty actor and 0."""
    numbers = cursor.numbers.items()
    return next(
        ((actor, position) for actor, position in numbers if node_of(actor) == node), NO_POSITION
    )


NO_POSITION: tuple[Actor, int] = (Actor(""), 0)


def encode_cursor(cursor: Cursor) -> bytes:
    """Encode a cursor; equal cursors give equal bytes."""
    fields: list[object] = [_sort(cursor.numbers), cursor.epoch, cursor.whole, cursor.gone]
    if cursor.region or cursor.gone_nodes or cursor.exposure:
        standbys = sorted(cursor.standbys.items())
        fields += [cursor.region, {region: _sort(numbers) for region, numbers in standbys}]
    if cursor.gone_nodes or cursor.exposure:
        fields.append(cursor.gone_nodes)
    if cursor.exposure:
        fields.append(cursor.exposure)
    return wrap_cursor(msgpack.packb(fields))


def wrap_cursor(packed: bytes) -> bytes:
    """Add the format byte and checksum to a packed cursor."""
    body = CURSOR_FORMAT + packed
    return body + crc32(body).to_bytes(_CHECK_BYTES, "big")


def decode_cursor(data: bytes) -> Cursor:
    """Decode a cursor; empty bytes start a new stream. Raises InvalidRequest."""
    if not data:
        return EMPTY_CURSOR
    body, check = data[:-_CHECK_BYTES], data[-_CHECK_BYTES:]
    is_intact = crc32(body).to_bytes(_CHECK_BYTES, "big") == check
    if len(data) > CURSOR_BYTES_MAX or not is_intact or body[:1] != CURSOR_FORMAT:
        raise InvalidRequest(_INVALID_CURSOR)
    try:
        numbers, epoch, whole, gone, *regional = msgpack.unpackb(body[1:])
        exposure = regional.pop() if len(regional) == 4 else 0
        gone_nodes = tuple(regional.pop()) if len(regional) == 3 else ()
        region, standbys = regional or ("", {})
        positions = (numbers, *standbys.values())
        names = (region, *standbys, *gone_nodes, *(actor for each in positions for actor in each))
        offsets = (value for each in positions for value in each.values())
        values = (epoch, whole, gone, exposure, *offsets)
        if all(type(name) is str for name in names) and all(map(_is_number, values)):
            return Cursor(numbers, epoch, whole, gone, region, standbys, gone_nodes, exposure)
    except (ValueError, TypeError, AttributeError) as error:  # wrong shape or types
        reraise_interrupt(error)
    raise InvalidRequest(_INVALID_CURSOR)


def _sort(numbers: Mapping[Actor, int]) -> dict[Actor, int]:
    return dict(sorted(numbers.items()))


def _is_number(position: object) -> bool:
    return type(position) is int and 0 <= position <= NUMBER_MAX


_INVALID_CURSOR = "invalid cursor; pass one returned by an earlier watch, unchanged"
