"""Session guarantees: read-your-writes and monotonic reads (design/requests.md#sessions).

    read at R ─▶ covers the session's history? ─▶ yes: return it and remember it
                                               └▶ no: read at N-W+1, then N, then N-W+1, ...

Invariant: the history of a returned item descends from everything that the session has read or
written of it. The Python client and the gRPC API share this code and its tokens.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import cycle
from typing import Any, NamedTuple, TypeAlias
from zlib import crc32

import msgpack

from dynamo.errors import Code, Failure, InvalidContext, InvalidRequest
from dynamo.model.causal_history import EMPTY, History
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey
from dynamo.records.codec import encode_context, parse_context
from dynamo.records.record import CausalContext
from dynamo.records.session_regions import HasArrived, RegionVisits, check_time

SESSION_ITEMS_MAX = 1024
"""Items tracked per session. Raising it: about 300 bytes each; lowering it: more quorum reads."""
SESSION_AGE_S = 3600.0
"""How long an item is tracked after its last use. Must be below the tombstone age: after tombstone
GC no replica covers the item's history."""
TOKEN_ITEMS_MAX = 64
"""A token holds this many of the most recent items, at about 100 bytes each."""
TOKEN_BYTES_MAX = 1 << 16
PAUSE_MS_MIN, PAUSE_MS_MAX = 5.0, 100.0
"""The bounds of the exponential backoff between reads."""

FORMAT, CHECK_BYTES = 1, 4
NO_ITEM = ItemKey(b"")
"""Tags the contexts in a token, so that they are not valid for writes."""
VISITS_TABLE = -1
"""The table of the token's item whose key holds the `RegionVisits`. A client without regions keeps
that item like any other, so all releases can read each other's tokens."""

Key: TypeAlias = tuple[int, bytes, bytes]
"""Table, key and sort key."""

BEHIND = Failure(
    Code.QUORUM_NOT_REACHED,
    "no reachable replica has caught up with this session; retry, or start a new session if "
    "the item was deleted and `tombstone_age_ms` is below an hour",
)
BEHIND_REGION = Failure(
    Code.QUORUM_NOT_REACHED,
    "this region has not received all that the session wrote or read in another; "
    "retry in a region that holds the table, or start a new session to continue without it",
)


class ObservedItem(NamedTuple):
    """An item's observed history, whether it was absent, and when it was seen (Unix seconds)."""

    history: History
    gone: bool
    at_s: float
    deleted: History = EMPTY
    """An observed delete that the next write does not cover, because its coordinator missed the
    delete or the tombstone was collected."""


NEVER = ObservedItem(EMPTY, True, 0.0)
"""The state of an item that the session has not used."""


class SessionState:
    """What one session has seen, by item."""

    def __init__(
        self,
        clock: Callable[[], float],
        token: bytes = b"",
        has_arrived: HasArrived = lambda *_: False,
        rewound_ms: Callable[[int], int] = lambda table: 0,
        find_table: Callable[[TableConfig], TableConfig | None] = lambda table: table,
    ) -> None:
        """`clock` returns Unix seconds; `token` resumes a session. Raises InvalidRequest.

        `rewound_ms` returns the time of a table's latest rewind. What was seen before may be lost.
        `find_table` returns a table's latest definition, or None if it was dropped.
        """
        self._find_table = find_table
        self._clock, self._has_arrived, self._rewound_ms = clock, has_arrived, rewound_ms
        self.visits = RegionVisits()
        self._evicted_s = 0.0
        """The last use of any item that was evicted."""
        self._seen: OrderedDict[Key, ObservedItem] = OrderedDict()
        self._has_evicted = False
        if token != b"":
            self._restore(token)

    def token(self) -> bytes:
        """Serialize the most recent items into at most TOKEN_BYTES_MAX bytes."""
        self._evict_old()
        tracked = list(self._seen.items())
        newest = tracked[self.visits.is_regional - TOKEN_ITEMS_MAX :]
        while True:
            has_evicted = self._has_evicted or len(newest) < len(self._seen)
            items = [
                (
                    key,
                    _pack_history(history),
                    gone,
                    at_s,
                    *([_pack_history(deleted)] if deleted.vector else []),
                )
                for key, (history, gone, at_s, deleted) in newest
            ]
            if self.visits.is_regional:
                omitted_s = [seen.at_s for _, seen in tracked[: len(tracked) - len(newest)]]
                visits = self.visits.encode(max([self._evicted_s, *omitted_s]))
                latest_s = max([self._evicted_s, *(seen.at_s for _, seen in tracked)])
                items.append(((VISITS_TABLE, visits, b""), _pack_history(EMPTY), True, latest_s))
            body: bytes = msgpack.packb((FORMAT, has_evicted, items))
            token = body + crc32(body).to_bytes(CHECK_BYTES, "big")
            if len(token) <= TOKEN_BYTES_MAX:
                return token
            newest = newest[len(newest) // 2 + 1 :]

    def seen(self, key: Key) -> ObservedItem | None:
        """Return what a read must cover, or None if the item may have been evicted."""
        self._evict_old()
        seen = self._seen.get(key)
        if seen is not None and seen.at_s <= self._rewound_ms(key[0]) / 1000:
            self._evict(key, seen.at_s)
        return self._seen.get(key, None if self._has_evicted else NEVER)

    def used(self, table: TableConfig, *, is_write: bool) -> None:
        """Record a successful request that began with this definition of its table."""
        if table.regions:
            self.visits.record(table, self._clock(), is_write=is_write)
        if (altered := self.find_altered(table)) is not None:  # either region may have served it
            self.visits.record(altered, self._clock(), is_write=is_write)

    def find_altered(self, table: TableConfig) -> TableConfig | None:
        """Return a regional table's new definition, by which another region may serve it."""
        if not table.regions:
            return None
        latest = self._find_table(table)
        return None if latest is table or latest == table else latest

    def is_item_here(self, table: TableConfig, seen: ObservedItem | None) -> bool:
        """Return whether the region that serves `table` has what `seen` returned for an item."""
        if seen is NEVER or not table.regions:
            return True
        seen_s = self._evicted_s if seen is None else seen.at_s
        return self.visits.covers_item(table, seen_s, self._has_arrived)

    def are_writes_here(self, table: TableConfig) -> bool:
        """Return whether the region that serves `table` has all of the session's writes."""
        return self.visits.covers_writes(table, self._has_arrived)

    def note(self, key: Key, context: bytes, *, gone: bool = False, replace: bool = False) -> None:
        """Merge a context into the item's history, or replace the history if `replace`."""
        if not context:
            return
        before = self.seen(key) or NEVER
        try:
            history = parse_context(context).history
        except InvalidContext:  # oversized, so treat the item as evicted
            self.forget(key)
            return
        deleted = EMPTY if replace or history.descends(before.deleted) else before.deleted
        if not replace and not history.descends(before.history):
            if before.gone and not gone:
                deleted = deleted.union(before.history)
            else:  # values that a delete does not cover remain
                history, gone = history.union(before.history), before.gone
        self._keep(key, ObservedItem(history, gone, self._clock(), deleted))

    def wrote(self, key: Key, context: bytes, *, gone: bool = False) -> None:
        """Record an acknowledged write; its context may be empty."""
        if context:
            self.note(key, context, gone=gone)
        else:
            self.forget(key)

    def touched(self, key: Key) -> None:
        """Record a TTL extension, which a replica that reports no value may have missed."""
        if (before := self.seen(key)) is not None:
            self._keep(key, before._replace(gone=False, at_s=self._clock()))

    def forget(self, key: Key) -> None:
        """Evict the item, so that its next read uses a quorum that overlaps every write."""
        self._evict(key, self._clock())

    def _evict(self, key: Key, used_s: float) -> None:
        self._evicted_s = max(self._evicted_s, used_s)
        self._has_evicted = True  # first, because a signal can interrupt the sync client here
        self._seen.pop(key, None)

    def _keep(self, key: Key, seen: ObservedItem) -> None:
        self._seen[key] = seen
        self._seen.move_to_end(key)
        if len(self._seen) > SESSION_ITEMS_MAX:
            oldest = next(iter(self._seen))
            self._evict(oldest, self._seen[oldest].at_s)

    def _evict_old(self) -> None:
        oldest_s = self._clock() - SESSION_AGE_S
        while self._seen:
            key = next(iter(self._seen))
            if self._seen[key].at_s > oldest_s:
                return
            self._evict(key, self._seen[key].at_s)

    def _restore(self, token: bytes) -> None:
        try:
            if len(token) > TOKEN_BYTES_MAX:
                raise ValueError("too long")
            body, check = token[:-CHECK_BYTES], token[-CHECK_BYTES:]
            if crc32(body).to_bytes(CHECK_BYTES, "big") != check:
                raise ValueError("checksum mismatch")
            format, has_evicted, items = msgpack.unpackb(body, use_list=False)
            if format != FORMAT or type(has_evicted) is not bool:
                raise ValueError("unknown format")
            if len(items) > TOKEN_ITEMS_MAX:
                raise ValueError("too many items")
            placed_s = -1.0
            for (table, key, sort_key), context, gone, at_s, *more in items:
                kinds = [type(part) for part in (table, key, sort_key, gone, at_s)]
                if kinds != [int, bytes, bytes, bool, float]:
                    raise ValueError("malformed item")
                if table == VISITS_TABLE:
                    self._evicted_s, placed_s = self.visits.restore(key), check_time(at_s)
                    continue
                check_time(at_s)
                history = parse_context(context).history
                deleted = parse_context(*more).history if more else EMPTY
                self._seen[table, key, sort_key] = ObservedItem(history, gone, at_s, deleted)
        except (ValueError, TypeError, InvalidRequest, msgpack.UnpackException) as error:
            raise InvalidRequest("invalid session token; pass one returned by `token()`") from error
        self._has_evicted = has_evicted
        times_s = [seen.at_s for seen in self._seen.values()]
        if not times_s and has_evicted and placed_s < 0:
            times_s = [self._clock()]
        if times_s and max(times_s) > placed_s:  # last used without regions
            self.visits.record_unknown(max(times_s))
            self._evicted_s = max(self._evicted_s, max(times_s) if has_evicted else 0.0)


class SessionReadCheck:
    """Checks the results of one session read and chooses the quorum of each retry."""

    def __init__(self, session: SessionState, key: Key, table: TableConfig, r: Any) -> None:
        """`r` is the caller's quorum, or None for the table's."""
        seen = session.seen(key)
        self._session, self._key, self._seen, self._requested_r = session, key, seen or NEVER, r
        self._set_table(table)
        self.r = self._overlapping_r if seen is None else r
        """The quorum for the next attempt."""
        self._is_evicted = seen is None
        self._trusts_quorum = session.is_item_here(table, seen)
        """Whether, before the latest attempt, this region had all that the session knows."""

    def _set_table(self, table: TableConfig) -> None:
        self._table = table
        self._overlapping_r, self._all_r = overlapping_r(table, self._requested_r), table.n_least
        self._rounds = cycle((self._overlapping_r, self._all_r))

    @property
    def failure(self) -> Failure:
        """Why no result was recent enough."""
        return BEHIND_REGION if self._session.visits.has_moved(self._table) else BEHIND

    def takes(self, context: bytes, *, found: bool, is_partial: bool = False) -> bool:
        """Return whether the result is recent enough. If so, record it; otherwise advance `r`.

        A partial result overlaps no write quorum, so only its context can prove that.
        """
        if (altered := self._session.find_altered(self._table)) is not None:
            self._set_table(altered)
            return self._repeat()  # The result may come from the old region or the new one.
        seen, r = self._seen, self.r
        overlaps_writes = (self._table.r if r is None else r) in (
            self._overlapping_r,
            self._all_r,
        )
        # A missing value needs the overlapping quorum: a smaller one may have missed a touch.
        is_proven = (found or seen.gone) and (self._trusts_quorum or not self._is_evicted)
        if is_partial and (self._is_evicted or not (is_proven and _shows(context, found, seen))):
            return self._repeat()
        if _shows(context, found, seen) and (
            is_proven or (overlaps_writes and self._trusts_quorum)
        ):
            self._session.note(self._key, context, gone=not found)
        elif (
            self._trusts_quorum
            and r == self._all_r
            and (seen.gone or _covers(context, seen.history))
        ):
            # All owners have collected the observed tombstone, so this result is newer.
            self._session.note(self._key, context, gone=not found, replace=True)
        else:
            return self._repeat()
        self._session.used(self._table, is_write=False)
        return True

    def _repeat(self) -> bool:
        """Prepare the next attempt, and return False."""
        self.r = next(self._rounds)
        observed = None if self._is_evicted else self._seen
        self._trusts_quorum = self._session.is_item_here(self._table, observed)
        return False

    def lower_quorum(self) -> bool:
        """After a missed quorum of N, lower `r` to N-W+1. Return whether it was lowered."""
        if self.r != self._all_r or self._overlapping_r == self._all_r:
            return False
        self.r = next(self._rounds)
        return True


def overlapping_r(table: TableConfig, requested: Any) -> Any:
    """Return at least N-W+1. An invalid R is passed through for the read to reject."""
    r = table.r if requested is None else requested
    return max(r, table.r_overlapping) if type(r) is int and r > 0 else r


def choose_batch_r(checks: list[SessionReadCheck], requested: Any) -> Any:
    """Return a batch's R: the caller's, unless one of its items was evicted."""
    return next((check.r for check in checks if check.r != requested), requested)


def _shows(context: bytes, found: bool, seen: ObservedItem) -> bool:
    """Return whether the result is at least as recent as what the session has seen."""
    if seen is NEVER or (seen.gone and not found):
        return True
    return _covers(context, seen.history.union(seen.deleted))


def _pack_history(history: History) -> bytes:
    return encode_context(NO_ITEM, CausalContext(history, 0, ()))


def _covers(context: bytes, history: History) -> bool:
    try:
        return bool(context) and parse_context(context).history.descends(history)
    except InvalidContext:  # oversized
        return True
