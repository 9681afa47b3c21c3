"""Erases the tables that have left a node's region from its files (design/regions.md#residency).

    rows ─▶ wait until handoff has deleted the tables' records, registers and hints
         ─▶ forget their keys and values in the change index and the sketches
         ─▶ continue the log in a new file, flush, and rewrite the table
    files ─▶ wait until the old table file, all older segments and any before-images are deleted

Invariant: a table is listed as erased only if no file of the store has its keys or values. The list
is logged, and loses a table before any new row of it is. A restart repeats an unfinished erasure.
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any, Protocol

import msgpack

from dynamo.errors import CorruptData
from dynamo.model.keys import TABLE_ID_MAX, find_item, partition_of_key, table_bounds, table_of_key
from dynamo.model.types import ItemKey, TableId
from dynamo.ports import DISK_FULL
from dynamo.storage.table.compaction import Compactor
from dynamo.storage.table.port import AFTER_ALL_KEYS
from dynamo.storage.wal.log import Log

ERASURE = "erased tables"
"""The metadata name of two lists of ids: the erased tables, and those that wait for it."""
SEEKS_PER_CHECK = 512
"""Key ranges examined per disk check. Raising it: longer event loop pauses, an earlier start."""
RETRY_CHECKS = 30
"""Disk checks between a rewrite that failed and the next."""

HANDOFF, RETRY, REWRITE, LOG = "handoff", "retry", "rewrite", "log"
"""What an erasure waits for, as the node's status reports it."""


class ErasableStore(Protocol):
    """What an `Eraser` needs of its engine."""

    def get_meta(self, name: str) -> bytes | None: ...

    def put_meta(self, name: str, value: bytes) -> None: ...

    def scan_keys(self, after: ItemKey, until: ItemKey, limit: int) -> list[ItemKey]: ...

    def refusal(self) -> str | None: ...

    def view_bytes(self) -> int: ...

    def forget_keys(self, is_erased: Callable[[bytes], bool]) -> int:
        """Drop some keys from all derived state; return the last group that may name them."""


class Eraser:
    """Runs on the event loop, one step per disk check."""

    def __init__(self, store: ErasableStore, log: Log, compactor: Compactor) -> None:
        self._store, self._log, self._compactor = store, log, compactor
        self._erased, self._pending = frozenset[TableId](), frozenset[TableId]()
        self._stored = frozenset[TableId]()
        self._current = frozenset[TableId]()
        """The pending tables that this round covers."""
        self._cursor: ItemKey | None = None
        """No row of them is at or before it. None once there is no row at all."""
        self._request = 0
        """The compaction that ends this round, or 0 before it is requested."""
        self._pause_checks = 0

    def load(self) -> None:
        """Read the stored lists. Without them, the tables are erased again."""
        with suppress(CorruptData):
            if stored := self._store.get_meta(ERASURE):
                self._erased, self._pending = map(frozenset, msgpack.unpackb(stored))

    def follow(self, vacated: Collection[TableId], stored: Collection[TableId]) -> None:
        """See `Engine.erase_tables`. A table that is dropped before its erasure stays pending."""
        self._stored = frozenset(stored)
        erased = self._erased.intersection(vacated)
        pending = self._pending.union(vacated).difference(erased, stored)
        if (erased, pending) != (self._erased, self._pending):
            self._save(erased, pending)
        if not self._current <= pending or (self._current != pending and not self._request):
            self._begin_round()

    def advance(self) -> None:
        """Take the next step."""
        if not self._current:
            return
        if self._cursor is not None:
            self._cursor = self._skip_other_tables(self._cursor)
        if self._pause_checks:
            self._pause_checks -= 1
        elif not self._request:
            if self._cursor is None and self._store.refusal() != DISK_FULL:
                self._replace_files()
        elif self._compactor.rewritten < self._request:
            if self._compactor.has_completed(self._request):
                self._request, self._pause_checks = 0, RETRY_CHECKS
        elif not (self._log.is_retiring() or self._store.view_bytes()):
            self._save(self._erased | self._current, self._pending - self._current)
            self._begin_round()

    def status(self) -> dict[str, Any]:
        """Return `erased_tables`, and while others remain, `erasure_waits_for`."""
        status: dict[str, Any] = {"erased_tables": sorted(self._erased)}
        if self._cursor is not None:
            status["erasure_waits_for"] = HANDOFF
        elif self._current and not self._request:
            status["erasure_waits_for"] = RETRY
            cause = self._compactor.status()["warning"] or "a copy of the table needs free space"
            status["warning"] = f"a table that has left this region is not erased yet: {cause}"
        elif self._current:
            is_rewritten = self._compactor.rewritten >= self._request
            is_rewritten &= not self._store.view_bytes()
            status["erasure_waits_for"] = LOG if is_rewritten else REWRITE
        return status if self._erased or self._pending else {}

    def _begin_round(self) -> None:
        self._current, self._request, self._pause_checks = self._pending, 0, 0
        self._cursor = ItemKey(b"") if self._pending else None

    def _skip_other_tables(self, cursor: ItemKey) -> ItemKey | None:
        """Move on towards the first row of a current table. Return None if there is none."""
        for _ in range(SEEKS_PER_CHECK):
            keys = self._store.scan_keys(cursor, ItemKey(AFTER_ALL_KEYS), 1)
            if not keys:
                return None
            item = find_item(keys[0])
            table, partition = table_of_key(item), partition_of_key(item)
            if table in self._current:
                break
            later = [id for id in self._current if id > table]
            first, end = table_bounds(partition, min(later, default=TableId(TABLE_ID_MAX)))
            prefix = keys[0][: len(keys[0]) - len(item)]
            cursor = max(ItemKey(prefix + (first if later else end)), keys[0])
        return cursor

    def _replace_files(self) -> None:
        kept = self._stored  # A dropped table may have been the change log of a moved one.
        last = self._store.forget_keys(
            lambda key: table_of_key(find_item(ItemKey(key))) not in kept
        )
        self._log.retire_through(last)
        self._save(self._erased, self._pending)  # a later group, which begins the new segment
        self._request = self._compactor.request()

    def _save(self, erased: frozenset[TableId], pending: frozenset[TableId]) -> None:
        self._erased, self._pending = erased, pending
        self._store.put_meta(ERASURE, msgpack.packb((sorted(erased), sorted(pending))))
