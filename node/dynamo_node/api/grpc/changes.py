"""Changes of a table over gRPC: a stream of pages, each with its cursor.

    cursor ─▶ Watch ─▶ node ─▶ keys ─▶ a Get of each, with blocking repair ─▶ ChangesPage ─┐
       ▲                                                                                   │
       └────────────────── its cursor, until the time is over ◀────────────────────────────┘

Of a strong item all versions since the last one that was shown are asked for instead of a Get.

The stream ends well when its time is over, and a page without items comes now and then, so that the
reader's cursor does not grow old where nothing is written. A node that is cut off hears of nothing,
and reads nothing. So a stream that has told nothing for a while ends as well: its reader goes on
at another node.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure
from dynamo.messages.kv import GET, Failed, Get, GetResponse
from dynamo.messages.query import PageItem, strong_item
from dynamo.messages.stream import WATCH, Watch, WatchResponse
from dynamo.messages.versions import STRONG_VERSIONS, StrongVersions, VersionsResponse
from dynamo.model.keys import parse_item_key
from dynamo.model.types import ItemKey
from dynamo.operations.strong_pages import READS_AT_ONCE
from dynamo.operations.watch_position import WatchPosition
from dynamo_node.api.grpc.errors import failure_in
from dynamo_node.api.grpc.pages import NOT_TAKEN, entry_of, is_taken, portions
from dynamo_node.api.node_api import Answer, Ask, Request
from dynamo_protos import kv_pb2

WAIT_MS = 1000
"""A node waits so long for something to tell. Raising it: fewer pages without items; lowering it: a
node that stops waits less for its streams."""
READ_MS = 1000
"""One read of an item takes at most so long; it is made again as long as the stream has time."""
QUIET_S = 5.0
"""A stream ends after so long without a change, or with the same question in vain. Raising it: who
follows at a node that is cut off learns of changes later; lowering it: more calls for nothing."""
PAUSE_S = 0.05
"""Between two tries."""
PASSING = frozenset(
    (Code.QUORUM_NOT_REACHED, Code.DEADLINE_EXCEEDED, Code.NOT_SERVING, Code.WRONG_RING)
)
"""What may be over soon."""
ITEMS_MAX = 10_000
"""Strong items of which one stream remembers what it has shown; then it ends, as with its time.
Raising it: some 300 bytes each; lowering it: more streams, each of which may repeat a little."""

Reads = list[tuple[ItemKey, Request]]
Write = Callable[[kv_pb2.ChangesPage], Awaitable[None]]


async def tell_changes(
    table: TableConfig, cursor: bytes, time_ms: int, ask: Ask, write: Write
) -> Answer | Failure | None:
    """Write pages until the time is over; or why there are no more."""
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + time_ms / 1000
    quiet_s, is_told = now_s() + QUIET_S, False
    items = Versions(table) if table.is_strong else Newest(table)

    async def answered(request: Request, wait_ms: int) -> Answer | Failure:
        """Asked again while that may help."""
        in_vain_s = min(until_s, now_s() + QUIET_S)
        while True:
            left_ms = int((in_vain_s - now_s()) * 1000)
            answer = await ask(request, min(left_ms, wait_ms))
            if not isinstance(answer, Failed | Failure) or answer.code not in PASSING:
                return answer
            if left_ms <= wait_ms:
                return answer
            await asyncio.sleep(PAUSE_S)

    while now_s() < min(until_s, quiet_s) and not items.is_full():
        told = await answered(Watch(WATCH, 0, WAIT_MS, table.id, cursor), WAIT_MS)
        if not isinstance(told, WatchResponse):
            return None if cursor and _is_late(told) else told
        waiting, is_first = items.asked_for(told, cursor), True
        while waiting or is_first:
            asked, waiting, is_first = waiting[:READS_AT_ONCE], waiting[READS_AT_ONCE:], False
            answers = await asyncio.gather(*(answered(read, READ_MS) for _, read in asked))
            found = items.found(asked, answers, waiting)
            if isinstance(found, Failure):
                return None if _is_late(found) else found
            for some, is_last in portions(found):
                if is_last and not waiting:
                    cursor = told.cursor  # until then a reader who breaks off reads all again
                entries = [entry_of(table, *item) for item in some]
                page = kv_pb2.ChangesPage(items=entries, cursor=cursor, left=told.left)
                if not await is_taken(write(page), until_s):
                    return None if is_told else NOT_TAKEN
                is_told = True
        if told.keys:
            quiet_s = now_s() + QUIET_S
    return None


class Newest:
    """Items that were written, as they are now."""

    def __init__(self, table: TableConfig) -> None:
        self._table = table

    def is_full(self) -> bool:
        """Never: nothing is remembered."""
        return False

    def asked_for(self, told: WatchResponse, cursor: bytes) -> Reads:
        """No such read that begins later finds an older one."""
        head, r = (GET, 0, READ_MS, 0, self._table.id), max(self._table.r, self._table.r_whole)
        return [
            (key, Get(*head, *parse_item_key(key)[2:], r, blocking_repair=True))
            for key in told.keys
        ]

    def found(
        self, asked: Reads, answers: list[Answer | Failure], waiting: Reads
    ) -> list[PageItem] | Failure:
        """What is to be shown."""
        found: list[PageItem] = []
        for (key, _), answer in zip(asked, answers, strict=True):
            if not isinstance(answer, GetResponse):
                return failure_in(answer)
            found.append((key, answer.payloads, answer.context))
        return found


class Versions:
    """Strong items that were written, as they were after each change."""

    def __init__(self, table: TableConfig) -> None:
        self._table = table
        self._shown: defaultdict[ItemKey, WatchPosition] = defaultdict(WatchPosition)

    def is_full(self) -> bool:
        """Whether no more items can be remembered."""
        return len(self._shown) >= ITEMS_MAX

    def asked_for(self, told: WatchResponse, cursor: bytes) -> Reads:
        """Since what was shown of each, or else since the cursor."""
        head, shown = (STRONG_VERSIONS, 0, READ_MS, 0, self._table.id), self._shown
        return [
            (key, StrongVersions(*head, *parse_item_key(key)[2:], cursor, shown[key].upto, mark))
            for key, mark in zip(told.keys, told.marks, strict=True)
            if not shown[key].covers(mark)
        ]

    def found(
        self, asked: Reads, answers: list[Answer | Failure], waiting: Reads
    ) -> list[PageItem] | Failure:
        """What is to be shown; an item that has more versions joins those `waiting`."""
        found: list[PageItem] = []
        for (key, read), answer in zip(asked, answers, strict=True):
            assert isinstance(read, StrongVersions), "as it was asked for"
            if not isinstance(answer, VersionsResponse):
                return failure_in(answer)
            if isinstance(after := self._shown[key].after(answer), Failure):
                return after
            news, self._shown[key] = after
            found += [strong_item(key, *version) for version in news]
            if answer.left:
                waiting.append((key, read._replace(known=answer.upto)))
        return found


def _is_late(answer: Answer | Failure) -> bool:
    return isinstance(answer, Failed | Failure) and answer.code == Code.DEADLINE_EXCEEDED
