"""Advances a stream's cursor (`dynamo.model.cursors`), or finds that it may miss a write.

A member that has joined since the cursor is read from the start of its log. One that cannot resume
(it lost its disk, or has discarded the position) rejoins at the end of its log once the others are
drained. That is safe while every partition has an owner that can resume, because repair brings
missed writes to that owner. Otherwise the cursor is too old.

If the skipped members may be all W that have a write, the stream depends on that repair, and the
cursor is *exposed* until every member has reported it and been drained. Meanwhile any further lost
position or change of owners makes the cursor too old.

The logs of former members are not needed if the owners have stayed the same, as after a cancel, or
if the only change since has not *endangered* the table (`dynamo.ring.history`).

A new owner does not report the data transferred to it, and may have displaced an owner that was not
yet repaired. After any other ownership change the cursor is therefore too old once W members cannot
resume: they may be all that have logged a write. Members that came and went since the cursor count
too. For a strong table a majority suffices, even one of an earlier N. The workers of one node count
as one, because they never hold two replicas of a write.

One change may remove W members at once. A cursor survives such a change if it was *handed over*:
after the copying had ended, one page drained a read quorum of the old owners and one of the new.
That page reports every copied write, and the new owners report all later ones.
"""

from collections.abc import Callable, Iterable, Mapping
from collections.abc import Set as AbstractSet
from enum import Enum
from typing import NamedTuple
from zlib import crc32

import msgpack

from dynamo.model import workers
from dynamo.model.cursors import NUMBER_MAX, UNPLACED, Cursor, node_of
from dynamo.model.types import Actor, NodeId

OldMajorities = tuple[tuple[int, int], ...]
"""For each change of a strong table's N: the epoch that ended it, and the majority before it."""


def find_least_majority(old: OldMajorities, since_epoch: int, current: int) -> int:
    """Return the size of the smallest majority that the table has had since an epoch."""
    return min([current, *(size for until, size in old if since_epoch < until)])


def has_same_owners(since_epoch: int, ring_since: int, resized: OldMajorities) -> bool:
    """Return whether neither the ring nor a strong table's N has changed after an epoch."""
    return ring_since <= since_epoch and all(until <= since_epoch for until, _ in resized)


class TableOwnership(NamedTuple):
    """A table's replica placement under the current ring."""

    epoch: int
    n: int
    quorum: int
    """Among this many owners, at least one holds each acknowledged write."""
    fewest: Callable[[AbstractSet[NodeId]], int]
    """Return the minimum, over all partitions, of owners among the given nodes."""
    needed: int = 1
    """Owners per partition that must be able to resume: one with anti-entropy, a quorum without
    (strong tables)."""
    resized: OldMajorities = ()
    evicted: AbstractSet[NodeId] = frozenset()
    """The members of evicted regions; empty unless the table is strong."""
    bulk_epoch: int = -1
    """The last epoch that may have been a change of several nodes."""
    since: int = NUMBER_MAX
    """The ring has had these owners for a stream that was drained in this epoch or later."""
    safe_since: int = NUMBER_MAX
    """A stream that was drained in this epoch or later needs no log of a former member."""
    previous_since: int = NUMBER_MAX
    removed: tuple[NodeId, ...] = ()
    """The only former members that owned anything, for a stream drained since that epoch."""
    joining: AbstractSet[NodeId] = frozenset()
    """The members that own nothing until the change under way has ended."""
    joined: AbstractSet[NodeId] = frozenset()
    """The members that have joined since the cursor was drained."""

    def covered(self, nodes: AbstractSet[NodeId]) -> bool:
        """Whether enough owners of every partition are among these nodes."""
        return self.fewest(nodes) >= self.needed

    @property
    def holders(self) -> int:
        """The fewest owners that have a write. With W=1, streams rely on repair for a second."""
        return min(self.n, max(2, self.n - self.quorum + 1))

    @property
    def uses_repair(self) -> bool:
        """Whether a stream can continue without the logs of all holders of a write."""
        return self.needed < self.quorum and self.holders < self.n

    def has_changed_after(self, epoch: int) -> bool:
        """Whether a change of owners has ended after this epoch, even one with a handover."""
        return epoch < self.since or epoch <= self.bulk_epoch


class Handover(NamedTuple):
    """A change of several nodes that is under way."""

    target: TableOwnership
    is_copied: bool
    """Whether the copying had ended when the page began."""
    first_epoch: int
    """The epoch in which the copying began."""


class MemberChanges(NamedTuple):
    """One member's progress, from its response to a watch."""

    actor: Actor
    upto: int
    left: int
    """Changes remaining after `upto`."""
    reaches: bool
    """Whether the member could resume from the cursor. If not, `upto` is the end of its log."""


class CursorProblem(Enum):
    """Why a cursor cannot advance."""

    UNREACHED = "the nodes that can resume this cursor are unreachable; retry"
    TOO_OLD = (
        "the cursor is too old: later changes were discarded, or the nodes that had them are gone; "
        "take a new cursor and rescan"
    )


class _Losses(NamedTuple):
    """The nodes whose logs a page cannot read. A node's workers count as one."""

    gone: int
    """Those that have lost a position since the cursor was last whole."""
    gone_nodes: tuple[NodeId, ...]
    lost: int
    """The most of `gone` that may have shared a write."""
    unread: int
    """The same, including those that had no position."""


def advance_cursor(
    cursor: Cursor,
    responses: Mapping[NodeId, MemberChanges],
    members: Iterable[NodeId],
    ownership: TableOwnership,
    handover: Handover | None = None,
    *,
    is_repaired: bool = False,
) -> Cursor | CursorProblem:
    """Return the cursor after these responses. Silent members keep their positions.

    `is_repaired`: before these responses, every member reported the repair of the exposure.
    """
    if not cursor.numbers:
        return _start_cursor(responses, ownership, handover)
    placed = {actor: at for actor, at in cursor.numbers.items() if at != UNPLACED}
    silent = set(members) - responses.keys()
    resumed = {node: each for node, each in responses.items() if each.reaches}
    kept = {actor: at for actor, at in placed.items() if node_of(actor) in silent}
    positions = _list_positions(resumed) | kept
    readable = resumed.keys() | set(map(node_of, kept))

    lost = _select_lost(cursor, placed.keys() - positions.keys(), responses, ownership)
    if cursor.exposure and (lost or ownership.has_changed_after(cursor.epoch)):
        return CursorProblem.TOO_OLD
    unplaced = (silent | responses.keys()) - readable - ownership.joining
    losses = _count_losses(cursor, lost, unplaced, silent | responses.keys(), ownership)
    needs_lost_logs = _needs_lost_logs(cursor, lost, responses, ownership)
    if needs_lost_logs and _may_be_all_replicas(losses, cursor.whole, ownership):
        return CursorProblem.TOO_OLD
    if not ownership.covered(readable):
        return CursorProblem.TOO_OLD
    if lost and not ownership.covered(resumed.keys()):
        return CursorProblem.UNREACHED

    is_drained = not any(each.left for each in resumed.values())
    if is_drained and ownership.covered(resumed.keys()):
        positions |= _list_positions(responses)  # The others rejoin at the end of their logs.
    exposure = 0 if is_repaired and is_drained and not (silent or unplaced) else cursor.exposure
    is_skipping = lost or positions.keys() - placed.keys()
    if is_skipping and _depends_on_repair(cursor, losses, readable, ownership):
        exposure = 1 + crc32(msgpack.packb(sorted(positions.items())))

    after = Cursor(positions, ownership.epoch, ownership.epoch, exposure=exposure)
    if is_drained and _is_whole(cursor, resumed.keys(), ownership, handover, has_silent=bool(kept)):
        return after
    # A read quorum that never lost its positions has reported every write, as for a new cursor.
    has_quorum = ownership.fewest(resumed.keys()) - cursor.gone >= ownership.quorum
    if is_drained and handover is not None and has_quorum and not kept:
        return after._replace(whole=max(cursor.whole, handover.first_epoch - 1))
    return after._replace(whole=cursor.whole, gone=losses.gone, gone_nodes=losses.gone_nodes)


def _start_cursor(
    responses: Mapping[NodeId, MemberChanges], ownership: TableOwnership, handover: Handover | None
) -> Cursor | CursorProblem:
    """Return a cursor at the end of each log, if a quorum of each partition has responded."""
    if ownership.fewest(responses.keys()) < ownership.quorum:
        return CursorProblem.UNREACHED
    whole = ownership.epoch if handover is None else handover.first_epoch - 1
    return Cursor(_list_positions(responses), ownership.epoch, whole)


def _list_positions(responses: Mapping[NodeId, MemberChanges]) -> dict[Actor, int]:
    return {each.actor: each.upto for each in responses.values()}


def _select_lost(
    cursor: Cursor,
    dropped: set[Actor],
    responses: Mapping[NodeId, MemberChanges],
    ownership: TableOwnership,
) -> set[Actor]:
    """Return those of the cursor's `dropped` actors whose logs may have had undelivered changes."""
    if all(until <= cursor.whole for until, _ in ownership.resized):
        # An eviction resizes a table unless each version is on a majority of the other owners.
        dropped = {actor for actor in dropped if node_of(actor) not in ownership.evicted}
    of_members = {actor for actor in dropped if node_of(actor) in responses}
    if has_same_owners(cursor.whole, ownership.since, ownership.resized):
        return of_members
    if cursor.whole >= ownership.previous_since and not ownership.resized:
        of_owners = {actor for actor in dropped if actor.partition("/")[0] in ownership.removed}
        return of_members | of_owners
    return dropped


def _count_losses(
    cursor: Cursor,
    lost: set[Actor],
    unplaced: set[NodeId],
    members: set[NodeId],
    ownership: TableOwnership,
) -> _Losses:
    lost_members = set(map(node_of, lost))
    new = sorted(set(map(workers.node_of, lost_members)).difference(cursor.gone_nodes))
    joined = ownership.joined - ownership.joining
    gone, unnamed = lost_members.union(cursor.gone_nodes), cursor.gone - len(cursor.gone_nodes)

    def count_sharing(skipped: set[NodeId]) -> int:
        """No write depends on both a member that one change removed and one that it added."""
        is_one_change = cursor.whole >= ownership.previous_since
        groups = (skipped - joined, skipped & members) if is_one_change else (skipped,)
        return max(map(workers.count_nodes, groups))

    return _Losses(
        gone=cursor.gone + len(new),
        gone_nodes=(*cursor.gone_nodes, *new),
        lost=unnamed + count_sharing(gone),
        unread=unnamed + count_sharing(gone | unplaced),
    )


def _needs_lost_logs(
    cursor: Cursor,
    lost: set[Actor],
    responses: Mapping[NodeId, MemberChanges],
    ownership: TableOwnership,
) -> bool:
    """Return whether the owners have changed so that repair may not make up for the lost logs."""
    if not lost or has_same_owners(cursor.whole, ownership.since, ownership.resized):
        return False
    is_endangered = not has_same_owners(cursor.whole, ownership.safe_since, ownership.resized)
    has_member_lost = any(node_of(actor) in responses for actor in lost)
    return is_endangered or has_member_lost or cursor.gone > 0


def _may_be_all_replicas(losses: _Losses, whole: int, ownership: TableOwnership) -> bool:
    """Return whether the nodes that are gone since the epoch `whole` may alone have had a write."""
    if losses.gone >= find_least_majority(ownership.resized, whole + 1, NUMBER_MAX):
        return True
    if whole >= ownership.epoch - 1:  # a ring change takes two epochs
        return False
    if losses.gone >= ownership.n:
        return True
    return (losses.unread if ownership.uses_repair else losses.lost) >= ownership.holders


def _depends_on_repair(
    cursor: Cursor, losses: _Losses, readable: AbstractSet[NodeId], ownership: TableOwnership
) -> bool:
    """Return whether the skipped nodes may be all that have an acknowledged write."""
    holders = ownership.holders
    if not ownership.uses_repair or losses.unread < holders:
        return False
    if not has_same_owners(cursor.whole, ownership.since, ownership.resized):
        return True
    return ownership.n - ownership.fewest(readable) + cursor.gone >= holders


def _is_whole(
    cursor: Cursor,
    drained: AbstractSet[NodeId],
    ownership: TableOwnership,
    handover: Handover | None,
    *,
    has_silent: bool,
) -> bool:
    """Return whether all members in the cursor are drained, or this page hands it over."""
    if handover is None:
        return not has_silent
    has_quorums = all(at.fewest(drained) >= at.quorum for at in (ownership, handover.target))
    # Under an earlier ring, the silent members may have been all the owners of a write.
    is_current = cursor.whole >= min(ownership.since, ownership.epoch - 1)
    return handover.is_copied and has_quorums and (is_current or not has_silent)
