"""One store's queues of the items that will need work: one per stage, partition and table.

Invariant: unless a scan is pending, an item that is in a stage has an entry in its queue, at or
before its time or its next retry. An entry only causes a look at the stored item, so a wrong one
deletes nothing. Extending a TTL therefore adds no entry: the visit files the item again.

Each checkpoint saves a snapshot. After a crash, the items in the log are added to it.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

import msgpack

from dynamo.due.pages import DuePages, MetadataStore
from dynamo.due.queue import NEVER_MS, DueQueue
from dynamo.model.types import ItemKey

EXPIRING_RECORD: Final = 0
DELETED_RECORD: Final = 1
EXPIRING_REGISTER: Final = 2
DELETED_REGISTER: Final = 3
MARKED_REGISTER: Final = 4
EXPIRING_ITEM: Final = 5
"""Transactional items, whose time is in their values. Their upkeep adds and takes the entries."""
STRIPPED_RECORD: Final = 6
"""Expired values without their payloads, which wait for all owners."""
EXPIRING_HINT: Final = 7
STAGES: Final = 8

Due: TypeAlias = tuple[int, int]
"""A stage, and the cluster time of the expiry or the delete. It excludes configurable delays."""

PREFIX_BYTES: Final = 6
"""The partition and the table, with which an item key begins."""
PAGE_BYTES_MIN: Final = 256
PAGE_BYTES_MAX: Final = 3900
"""With its checksum or encryption, such a page fills one page of LMDB."""
BUFFERS_BYTES_MAX: Final = 4 << 20
"""Pages shrink to keep all buffers within this. Raising it: larger checkpoints, but fewer pages."""

_FORMAT: Final = 1
_WIDE_FORMAT: Final = 2
"""The same with entries in the stages that release 0.5.0 lacks. It then rebuilds its index."""


class DueIndex:
    def __init__(self, store: MetadataStore, *, has_snapshots: bool = False) -> None:
        self.pages = DuePages(store, has_snapshots=has_snapshots)
        self.queues: list[dict[bytes, DueQueue]] = [{} for _ in range(STAGES)]
        """By stage and key prefix."""
        self.reached_ms = [0] * STAGES
        """By stage, the time up to which work is due."""
        self.entry_ms_min = [0] * STAGES
        """By stage, the earliest time of a write's entry. A late arrival queues behind due work."""
        self.unindexed: list[bytes] = []
        """Stored keys from the replayed log. The first kernel adds their entries."""
        self.added = [0] * STAGES
        """By stage, the entries that writes have added since the worker last took this count."""
        self.page_bytes = PAGE_BYTES_MAX
        self.scan_cursor: ItemKey | None = None
        """Stored keys above this may lack their entries. None if the index is complete."""
        self.bookmark = b""
        """What the entries of EXPIRING_ITEM cover. It is saved and discarded with them."""

    def record_write(self, key: ItemKey, before: Due | None, after: Due) -> None:
        """Add an entry for a written item, unless that of its previous state is early enough."""
        stage, time_ms = after
        if before is None or before[0] != stage or before[1] > time_ms:
            self.added[stage] += 1
            earliest_ms = self.entry_ms_min[stage]
            self.add(stage, time_ms if time_ms > earliest_ms else earliest_ms, key)

    def add(self, stage: int, time_ms: int, key: ItemKey, is_retry: bool = False) -> None:
        prefix = key[:PREFIX_BYTES]
        queue = self.queues[stage].get(prefix) or self._create_queue(stage, prefix)
        if not 0 <= time_ms < NEVER_MS:
            time_ms = 0 if time_ms < 0 else NEVER_MS - 1
        queue.add(time_ms, key[PREFIX_BYTES:], is_retry, self.page_bytes)

    def audit(self, key: ItemKey, due: Due | None) -> None:
        """Add an item that is overdue although its queue is not, as after an offline change."""
        if due is not None and due[1] <= (reached_ms := self.reached_ms[due[0]]):
            queue = self.queues[due[0]].get(key[:PREFIX_BYTES])
            if queue is None or queue.find_earliest_ms() > reached_ms:
                self.add(due[0], reached_ms, key)

    def drop_queue(self, stage: int, prefix: bytes) -> None:
        self.pages.release(self.queues[stage].pop(prefix).page_numbers)

    def erase(self, is_erased: Callable[[bytes], bool]) -> None:
        """Remove every trace of the keys with some prefixes."""
        self._drop_queues(is_erased)
        self.unindexed = [key for key in self.unindexed if not is_erased(key)]
        self.pages.erase_unused()

    def rebuild(self) -> None:
        """Discard all entries, and ask for a scan of the store."""
        self._drop_queues(lambda _: True)
        self.scan_cursor, self.bookmark = ItemKey(b""), b""

    def snapshot(self, number: int) -> Callable[[], bytes]:
        """Copy the state as of log group `number`; return an encoder that any thread may call."""
        pages = self.pages
        pages.begin_snapshot()
        queues = [{prefix: each.dump() for prefix, each in stage.items()} for stage in self.queues]
        numbers = pages.count, pages.free[:], pages.list_unused()
        fields = self.scan_cursor, self.bookmark, self.unindexed[:], numbers, queues
        form = _WIDE_FORMAT if any(queues[STRIPPED_RECORD:]) else _FORMAT
        return partial(msgpack.packb, (form, number, *fields))

    def restore(self, data: bytes | None, number: int) -> None:
        """Load the snapshot of a checkpoint. An earlier release leaves none, or an outdated one."""
        form, stamp, *fields = msgpack.unpackb(data) if data else (0, 0)
        if is_known := form in (_FORMAT, _WIDE_FORMAT):
            self.scan_cursor, self.bookmark, self.unindexed, numbers, queues = fields
            self.pages.count, self.pages.free, self.pages.obsolete = numbers
            for stage, saved in enumerate(queues):
                for prefix, state in saved.items():
                    self._create_queue(stage, prefix).load(*state)
        if number and not (is_known and stamp == number):
            self.rebuild()
            self.pages.discard_all()

    def _drop_queues(self, is_dropped: Callable[[bytes], bool]) -> None:
        for stage, queues in enumerate(self.queues):
            for prefix in [prefix for prefix in queues if is_dropped(prefix)]:
                self.drop_queue(stage, prefix)

    def _create_queue(self, stage: int, prefix: bytes) -> DueQueue:
        queue = self.queues[stage][prefix] = DueQueue(self.pages)
        share = BUFFERS_BYTES_MAX // (2 * sum(map(len, self.queues)))
        self.page_bytes = max(PAGE_BYTES_MIN, min(PAGE_BYTES_MAX, share))
        return queue
