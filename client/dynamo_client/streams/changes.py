"""What changes in a table, for as long as somebody wants to know.

changes = table.watch(cursor)
async for change in changes:
    print(change.key, change.values)
    keep(changes.cursor)

    cursor ─▶ which items were written? ─▶ read each, some at once ─▶ leave out what was just shown
       ▲        any node; it waits                 atomic reads              │
       └─────────────── once all of them were taken ◀────────────────────────┘
                                      (of strong tables all versions: dynamo_client.streams.strong_changes)

Every acknowledged write is shown, or one that covers it, and of no item an older version after a
newer one. Nodes remember nothing of who follows; a node that dies is one that others replace.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine
from functools import partial
from itertools import islice
from typing import Any, NamedTuple, TypeVar

import mmh3
import msgpack

from dynamo.errors import InvalidContext, Unavailable
from dynamo.messages.stream import WatchResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import RangeScan
from dynamo.model.types import ItemKey, NodeId
from dynamo.records.codec import opened_context
from dynamo_client._cluster.connections import JITTER
from dynamo_client.item import Entry, Item
from dynamo_client.streams.entries import Decode, ReadPage

PAGE_ITEMS = 1000
"""Of those that were there before; a page holds fewer."""
READS_AT_ONCE = 32
"""Changed items read at one time, and held until they are taken."""
SHOWN_MAX = 10_000
"""Versions remembered, to leave out what each owner tells of one write in its own time."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 10.0, 500.0
"""Between two tries, doubling, with jitter."""

T = TypeVar("T")


class Change(Entry):
    """An item as it is after a write; without values if that was a deletion."""

    __slots__ = ()

    @property
    def version(self) -> str:
        """Equal for two if neither has seen a write that the other has not: by it a consumer who
        begins again knows what he has dealt with."""
        return version_of(self.context).hex()


class Written(NamedTuple):
    """What an item was since it was shown last."""

    items: list[Item]
    """With their bytes, oldest first."""
    shown: bytes
    """To be remembered of it."""
    left: bool = False
    """Whether there is more."""


class Asking(NamedTuple):
    """Of whom changes are asked; all raise DynamoError."""

    changed: Callable[[bytes, list[NodeId], bool], Coroutine[Any, Any, WatchResponse]]
    """Which items were written behind a cursor (empty: from now on), from a node that was not asked
    in vain; whether it waits for some."""
    written: Callable[[ItemKey, bytes], Coroutine[Any, Any, Written]]
    """An item, since what is remembered of it (nothing: it was not shown yet). Who asks later is
    not told of older versions."""
    page: ReadPage


def newest(current: Callable[[ItemKey], Coroutine[Any, Any, Item]]) -> Any:
    """`Asking.written` where an item is told as it is now."""

    async def written(key: ItemKey, shown: bytes) -> Written:
        item = await current(key)
        version = version_of(item.context)
        return Written([] if version == shown else [item], version)

    return written


class Changes:
    """An asynchronous iterator without an end, for one reader. After an error it goes on where it
    was."""

    def __init__(
        self,
        asking: Asking,
        decode: Decode,
        cursor: bytes | None,
        existing: RangeScan | None,
        patience_ms: float,
    ) -> None:
        """`existing`: the items to be shown first; `patience_ms`: what fails is tried again for so
        long."""
        self._asking, self._decode, self._patience_s = asking, decode, patience_ms / 1000
        self._behind = self._next = cursor
        self._existing = existing
        self._keys: dict[ItemKey, None] = {}
        self._ready: deque[tuple[ItemKey, Item]] = deque()
        self._shown: OrderedDict[ItemKey, bytes] = OrderedDict()
        self._tried: list[NodeId] = []
        self._wanted: Callable[[ItemKey], bool] = _every
        self.left = 0
        """How many writes a node had still to tell when it was last asked: how far this reader is
        behind."""

    @property
    def cursor(self) -> bytes | None:
        """Where to go on (`watch(cursor)`) behind what was taken, in this process or another:
        opaque, valid at any node. None until `begin`, and while items are shown that were there
        before."""
        if self._existing is None and not self._keys and not self._ready:
            self._behind = self._next
        return self._behind

    def __aiter__(self) -> "Changes":
        return self

    async def __anext__(self) -> Change:
        await self.more()
        return self.take()

    def only(self, wanted: Callable[[ItemKey], bool]) -> "Changes":
        """These, without all other items; to be said before the first is asked for."""
        self._wanted = wanted
        return self

    async def begin(self) -> None:
        """From here on no write is missed; without it, from when the first change is asked for."""
        if self._next is None:
            await self._hear(b"", waits=False)

    async def more(self) -> None:
        """Return when a change is ready to be taken. Raises DynamoError."""
        while not self._ready:
            if self._keys:
                await self._read()
            elif self._next is None:
                await self.begin()
            elif self._existing is not None:
                walk = self._existing
                page = await self._patiently(partial(self._asking.page, walk.span, PAGE_ITEMS))
                self._keys |= {key: None for key, *_ in page.items if self._wanted(key)}
                self._existing = walk.behind(page.upto)
                await self._hear(self._next, waits=False)  # a cursor that rests grows too old
            else:
                self._behind = self._next
                await self._hear(self._next, waits=True)

    @property
    def ready(self) -> bool:
        """Whether a change can be taken without asking for it."""
        return bool(self._ready)

    def take(self) -> Change:
        """The next change, which is ready. Raises CannotDecode, and then goes on behind it."""
        place, item = self._ready.popleft()
        *_, key, sort_key = parse_item_key(place)
        values = self._decode(tuple(item.values)) if item.found else []
        return Change(key, sort_key, values, item.context)

    async def _hear(self, cursor: bytes, *, waits: bool) -> None:
        """Which items were written behind a cursor, and the next one."""
        ask = partial(self._asking.changed, cursor, self._tried, waits)
        told = await self._patiently(ask)
        self._keys |= dict.fromkeys(filter(self._wanted, told.keys))
        self._next, self.left = told.cursor, told.left

    async def _read(self) -> None:
        """The next items, but for what was just shown of them."""
        keys = [*islice(self._keys, READS_AT_ONCE)]
        reads = [
            self._patiently(partial(self._asking.written, key, self._shown.get(key, b"")))
            for key in keys
        ]
        found = await asyncio.gather(*reads, return_exceptions=True)
        for written in found:
            if isinstance(written, BaseException):
                raise written
        for key, written in zip(keys, found, strict=True):
            assert isinstance(written, Written), "errors were raised"
            self._ready.extend([(key, item) for item in written.items])
            self._shown.pop(key, None)
            self._shown[key] = written.shown
            if not written.left:
                del self._keys[key]
        while len(self._shown) > SHOWN_MAX:
            self._shown.popitem(last=False)

    async def _patiently(self, ask: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """The answer, in one of several tries."""
        now_s, pause_ms = asyncio.get_running_loop().time, PAUSE_MS_MIN
        until_s = now_s() + self._patience_s
        while True:
            try:
                return await ask()
            except Unavailable:
                if now_s() + pause_ms / 1000 >= until_s:
                    raise
            await asyncio.sleep(JITTER.uniform(0.5, 1.0) * pause_ms / 1000)
            pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)


def _every(key: ItemKey) -> bool:
    return True


def version_of(context: bytes) -> bytes:
    """Eight bytes that tell the history in a context, in whatever order it names its writers."""
    try:
        (vector, gaps), _, operations = opened_context(context)
    except InvalidContext:  # longer than any that is accepted
        told = context
    else:
        known = (sorted(vector.items()), sorted(gaps.items()), sorted(operations))
        told = msgpack.packb(known)
    version: bytes = mmh3.mmh3_x64_128_digest(told)[:8]
    return version
