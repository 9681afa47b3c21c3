"""What a session has seen, and which reads it may be shown (decision 023).

    read at R ─▶ covers what was seen? ─▶ shown, and remembered
                    no ─▶ at N-W+1 ─▶ at N ─▶ at N-W+1 …

Law: the history of what is shown of an item descends from all that the session has written or was
shown of it. The Python client and the gRPC edge both go by this, so a token holds at either.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import cycle
from typing import Any, NamedTuple, TypeAlias
from zlib import crc32

import msgpack

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure, InvalidContext, InvalidRequest
from dynamo.model.causal_history import EMPTY, History
from dynamo.model.types import ItemKey
from dynamo.records.codec import encode_context, opened_context
from dynamo.records.record import CausalContext

SESSION_ITEMS_MAX = 1024
"""Items that a session remembers. Raising it: some 300 bytes each; lowering it: more items are read
at a quorum."""
SESSION_AGE_S = 3600.0
"""For how long, from when it was seen last. Less than a tombstone's age: of what was deleted and
removed for good, nobody shows what was seen of it before."""
TOKEN_ITEMS_MAX = 64
"""Items in a token, the newest: about 100 bytes each."""
TOKEN_BYTES_MAX = 1 << 16
PAUSE_MS_MIN, PAUSE_MS_MAX = 5.0, 100.0
"""Between two looks for what was seen before, doubling."""

FORMAT, CHECK_BYTES = 1, 4
NO_ITEM = ItemKey(b"")
"""Contexts in a token are no writer's: of no item."""

Key: TypeAlias = tuple[int, bytes, bytes]
"""Table, key and sort key."""

BEHIND = Failure(
    Code.QUORUM_NOT_REACHED, "no replicas that are reached show what this session has seen"
)


class Remembered(NamedTuple):
    """What was seen of an item, whether it was gone then, and when (UTC seconds)."""

    history: History
    gone: bool
    at_s: float
    deleted: History = EMPTY
    """A deletion that was seen before, of which the write after it knew nothing: its coordinator
    has missed it, or all owners have removed the tombstone."""


NEVER = Remembered(EMPTY, True, 0.0)
"""Of an item that was not seen."""


class SessionState:
    """What one session has seen, by item."""

    def __init__(self, clock: Callable[[], float], token: bytes = b"") -> None:
        """`clock`: UTC seconds; `token`: of a session that goes on here. Raises InvalidRequest if
        it is none."""
        self._clock = clock
        self._seen: OrderedDict[Key, Remembered] = OrderedDict()
        self._forgot = False
        if token != b"":
            self._restore(token)

    def token(self) -> bytes:
        """The items seen last, at most TOKEN_BYTES_MAX bytes; opaque."""
        self._forget_old()
        newest = list(self._seen.items())[-TOKEN_ITEMS_MAX:]
        while True:
            forgot = self._forgot or len(newest) < len(self._seen)
            items = [
                (key, _packed(history), gone, at_s, *([_packed(deleted)] if deleted.vector else []))
                for key, (history, gone, at_s, deleted) in newest
            ]
            body: bytes = msgpack.packb((FORMAT, forgot, items))
            token = body + crc32(body).to_bytes(CHECK_BYTES, "big")
            if len(token) <= TOKEN_BYTES_MAX:
                return token
            newest = newest[len(newest) // 2 + 1 :]

    def seen(self, key: Key) -> Remembered | None:
        """What must be covered; None if nothing is known of the item any more."""
        self._forget_old()
        return self._seen.get(key, None if self._forgot else NEVER)

    def note(self, key: Key, context: bytes, *, gone: bool = False, anew: bool = False) -> None:
        """This was read or written, and besides what was seen before or, `anew`, in its place."""
        if not context:
            return
        before = self._seen.pop(key, NEVER)
        try:
            history = opened_context(context).history
        except InvalidContext:  # longer than any that is accepted: what it says is not known here
            self._forgot = True
            return
        deleted = EMPTY if anew or history.descends(before.deleted) else before.deleted
        if not anew and not history.descends(before.history):
            if before.gone and not gone:
                deleted = deleted.union(before.history)
            else:  # what a delete does not cover is still there
                history, gone = history.union(before.history), before.gone
        self._keep(key, Remembered(history, gone, self._clock(), deleted))

    def wrote(self, key: Key, context: bytes, *, gone: bool = False) -> None:
        """A write was acknowledged, with this context or without any."""
        if context:
            self.note(key, context, gone=gone)
        else:
            self.forget(key)

    def touched(self, key: Key) -> None:
        """It lives on: a replica that shows nothing may have missed that."""
        if (before := self.seen(key)) is not None:
            self._keep(key, before._replace(gone=False, at_s=self._clock()))

    def forget(self, key: Key) -> None:
        """More was written than is known here: it is read where every acknowledged write is."""
        self._seen.pop(key, None)
        self._forgot = True

    def _keep(self, key: Key, seen: Remembered) -> None:
        self._seen[key] = seen
        self._seen.move_to_end(key)
        if len(self._seen) > SESSION_ITEMS_MAX:
            self._seen.popitem(last=False)
            self._forgot = True

    def _forget_old(self) -> None:
        oldest_s = self._clock() - SESSION_AGE_S
        while self._seen:
            key = next(iter(self._seen))
            if self._seen[key].at_s > oldest_s:
                return
            del self._seen[key]
            self._forgot = True

    def _restore(self, token: bytes) -> None:
        try:
            if len(token) > TOKEN_BYTES_MAX:
                raise ValueError("no token is that long")
            body, check = token[:-CHECK_BYTES], token[-CHECK_BYTES:]
            if crc32(body).to_bytes(CHECK_BYTES, "big") != check:
                raise ValueError("it was altered")
            format, forgot, items = msgpack.unpackb(body, use_list=False)
            if format != FORMAT or type(forgot) is not bool:
                raise ValueError("another format")
            if len(items) > TOKEN_ITEMS_MAX:
                raise ValueError("too many items")
            for (table, key, sort_key), context, gone, at_s, *more in items:
                kinds = [type(part) for part in (table, key, sort_key, gone, at_s)]
                if kinds != [int, bytes, bytes, bool, float]:
                    raise ValueError("not an item")
                history = opened_context(context).history
                deleted = opened_context(*more).history if more else EMPTY
                self._seen[table, key, sort_key] = Remembered(history, gone, at_s, deleted)
        except (ValueError, TypeError, InvalidRequest, msgpack.UnpackException) as error:
            raise InvalidRequest("a session's token is what `token()` has given") from error
        self._forgot = forgot


class SessionReadCheck:
    """One read of a session, however often replicas are asked for it."""

    def __init__(self, memory: SessionState, key: Key, table: TableConfig, r: Any) -> None:
        """`r`: the caller's; None for the table's."""
        seen = memory.seen(key)
        self._memory, self._key, self._seen, self._usual = memory, key, seen or NEVER, table.r
        self._whole, self._every = whole_r(table, r), table.n - table.extra
        self._rounds = cycle((self._whole, self._every))
        self.r = self._whole if seen is None else r
        """How many are to be asked now."""

    def takes(self, context: bytes, *, found: bool) -> bool:
        """Whether what so many have told may be shown: it is remembered then. If not, `r` is that
        of the next round."""
        seen, r = self._seen, self.r
        is_whole = (self._usual if r is None else r) in (self._whole, self._every)
        # Where nothing lives any more it may have been touched, which fewer replicas need not know.
        if _shows(context, found, seen) and (is_whole or found or seen.gone):
            self._memory.note(self._key, context, gone=not found)
        elif r == self._every and (seen.gone or _covers(context, seen.history)):
            # All owners have forgotten the deletion that was seen: this is newer.
            self._memory.note(self._key, context, gone=not found, anew=True)
        else:
            self.r = next(self._rounds)
            return False
        return True

    def does_with_fewer(self) -> bool:
        """So many were not reached. Whether they were all owners, and `r` is less now."""
        if self.r != self._every or self._whole == self._every:
            return False
        self.r = next(self._rounds)
        return True


def whole_r(table: TableConfig, wanted: Any) -> Any:
    """R, or as many as hold every write that W owners acknowledged; what is no R at all is for the
    read to refuse."""
    r = table.r if wanted is None else wanted
    return max(r, table.r_whole) if type(r) is int and r > 0 else r


def first_r(looks: list[SessionReadCheck], wanted: Any) -> Any:
    """The R of a batch: the caller's, unless one of its items was forgotten."""
    return next((look.r for look in looks if look.r != wanted), wanted)


def _shows(context: bytes, found: bool, seen: Remembered) -> bool:
    """Whether what was read is no older than what was seen."""
    if seen is NEVER or (seen.gone and not found):
        return True
    return _covers(context, seen.history.union(seen.deleted))


def _packed(history: History) -> bytes:
    return encode_context(NO_ITEM, CausalContext(history, 0, ()))


def _covers(context: bytes, history: History) -> bool:
    try:
        return bool(context) and opened_context(context).history.descends(history)
    except InvalidContext:  # longer than any that is accepted
        return True
