"""What changes in a strong table: `dynamo_client.streams.changes` with every version of each item.

    items that were written, each with a mark ─▶ which versions since the last one that was shown?
                                                 if none was: since the cursor

So none is left out, however fast they follow each other, and of an item they only rise. Where nodes
do not remember them all any more it is said (CursorTooOld), also if only one item has changed so
often.
"""

from collections.abc import Callable, Coroutine
from typing import Any

import msgpack

from dynamo.errors import Failure
from dynamo.messages.query import QueryResponse
from dynamo.messages.stream import WatchResponse
from dynamo.messages.strong import BallotFields, version_context
from dynamo.messages.versions import STRONG_VERSIONS
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import KeyRange
from dynamo.model.types import ItemKey, NodeId
from dynamo.operations.watch_position import UNKNOWN, WatchPosition
from dynamo_client._requests.operations import Handle, Operations
from dynamo_client.item import Item
from dynamo_client.streams.changes import Changes, Written
from dynamo_client.streams.strong_entries import StrongEntry


class StrongChange(StrongEntry):
    """An item as it was after a change; without values if that was a deletion."""

    __slots__ = ()

    @property
    def number(self) -> int:
        """How many changes the item had seen with this one; the next change has the next number."""
        return int.from_bytes(self.context, "big")

    @property
    def version(self) -> int:
        """For a change of just this one (`if_version`): its number, or 0 after a deletion."""
        return self.number if self.found else 0


class Versions:
    """What is asked of nodes on behalf of one follower, and what they said last."""

    def __init__(
        self,
        operations: Operations,
        handle: Handle,
        timeout_ms: float,
        get: Callable[[ItemKey, float], Coroutine[Any, Any, tuple[bytes | None, int]]],
    ) -> None:
        """`get`: an item's value and version, by a deadline."""
        self._operations, self._handle = operations, handle
        self._timeout_ms, self._get = timeout_ms, get
        self._behind = b""
        """The cursor behind which the last page was asked for."""
        self._marks: dict[ItemKey, BallotFields] = {}
        """The items of that page, and how far their versions are to be told."""
        self._existing: set[ItemKey] = set()
        """Those of the last page of what was there before."""

    async def changed(self, cursor: bytes, tried: list[NodeId], waits: bool) -> WatchResponse:
        """`Asking.changed`."""
        told = await self._operations.changed(self._handle, cursor, tried, waits)
        self._behind, self._marks = cursor, dict(zip(told.keys, told.marks, strict=True))
        return told

    async def page(self, span: KeyRange, most: int) -> QueryResponse:
        """`Asking.page`."""
        deadline_ms = self._operations.deadline_ms(self._timeout_ms)
        page = await self._operations.keys(self._handle.table, span, most, deadline_ms)
        self._existing = {key for key, *_ in page.items}
        return page

    async def written(self, key: ItemKey, shown: bytes) -> Written:
        """`Asking.written`. What is remembered is the last number and its ballot."""
        operations, deadline_ms = self._operations, self._operations.deadline_ms(self._timeout_ms)
        if not shown and key in self._existing:
            payload, version = await self._get(key, deadline_ms)
            self._existing.discard(key)  # from now on each version is told
            found = [] if payload is None else [_item(version, payload)]
            return Written(found, _remembered(version, UNKNOWN))
        last = WatchPosition(*msgpack.unpackb(shown, use_list=False)) if shown else WatchPosition()
        mark = self._marks.get(key, UNKNOWN)
        if last.covers(mark):
            return Written([], shown)  # another member tells the same
        *_, partition_key, sort_key = parse_item_key(key)
        place = operations.place(self._handle.table, partition_key, sort_key)
        body = self._behind, last.upto, mark
        answer = await operations.asked(STRONG_VERSIONS, place, body, deadline_ms)
        after = answer if type(answer) is Failure else last.after(answer)
        if isinstance(after, Failure):
            raise after.error()
        news, last = after
        return Written([_item(*version) for version in news], _remembered(*last), answer.left)


def _item(number: int, payload: bytes | None) -> Item:
    return Item([] if payload is None else [payload], version_context(number))


def _remembered(number: int, upto: BallotFields) -> bytes:
    packed: bytes = msgpack.packb((number, upto))
    return packed


class StrongChanges:
    """An asynchronous iterator without an end, for one reader. After an error it goes on where it
    was."""

    def __init__(self, changes: Changes) -> None:
        self.changes = changes

    @property
    def cursor(self) -> bytes | None:
        """Where to go on behind what was taken, as of other tables."""
        return self.changes.cursor

    @property
    def left(self) -> int:
        """How many writes a node had still to tell when it was last asked."""
        return self.changes.left

    @property
    def ready(self) -> bool:
        """Whether a change can be taken without asking for it."""
        return self.changes.ready

    def __aiter__(self) -> "StrongChanges":
        return self

    async def __anext__(self) -> StrongChange:
        await self.changes.more()
        return self.take()

    def only(self, wanted: Callable[[ItemKey], bool]) -> "StrongChanges":
        """These, without all other items; to be said before the first is asked for."""
        self.changes.only(wanted)
        return self

    async def begin(self) -> None:
        """From here on no change is missed; without it, from when the first is asked for."""
        await self.changes.begin()

    async def more(self) -> None:
        """Return when a change is ready to be taken. Raises DynamoError."""
        await self.changes.more()

    def take(self) -> StrongChange:
        """The next change, which is ready. Raises CannotDecode, and then goes on behind it."""
        change = self.changes.take()
        return StrongChange(change.key, change.sort_key, change.values, change.context)
