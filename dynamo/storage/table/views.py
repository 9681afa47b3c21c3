"""A point-in-time view of the LMDB table that holds no transaction (design/backups.md#snapshots).

    checkpoint thread    save the rows that a write will change ─▶ commit the write
    event loop           read a page of the table ─▶ correct it with the saved rows

Invariant: a row is saved before it changes, and a scan reads the saved rows after the table's. It
therefore finds the old state of every changed row. A view never makes a write fail: if it cannot
save a row, it is abandoned, and its scans raise from then on.

The saved rows go to an unsynced SQLite file, because SQLite updates pages in place, or to a second
LMDB file if Python lacks `sqlite3`.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from threading import RLock
from typing import NamedTuple

from dynamo.errors import DynamoError
from dynamo.ports import ViewAbandoned
from dynamo.storage.table.before_images import ROWS_PER_STATEMENT, BeforeImages
from dynamo.storage.table.port import ViewOwner
from dynamo.storage.table.scratch.port import Row

BATCH_BYTES = 1 << 20
"""Old values saved at once. Raising it: more memory, and scans wait longer for the file."""
TOLERATED_BYTES = 1 << 20
"""A view may use this much even on a full disk, so that a full node can be backed up."""

_NO_ROOM = "writes need the disk space of the overwritten values that it kept"


class OldRow(NamedTuple):
    """The state of a key before a write."""

    key: bytes
    value: bytes | None
    next_key: bytes = b""
    """For an absent key, the next one in the table."""


class TableView:
    """`PinnedTable` on before-images. Only `preserve` runs outside the event loop."""

    def __init__(
        self, directory: str, read_page: Callable[[bytes, bytes, int], list[Row]], owner: ViewOwner
    ) -> None:
        """`read_page` returns the table's current rows from a key on, up to a key and a count."""
        self._read_page, self.owner = read_page, owner
        self._images = BeforeImages(directory)
        self._lock = RLock()
        self._end_reason = ""

    @property
    def is_open(self) -> bool:
        return not self._end_reason

    @property
    def disk_bytes(self) -> int:
        return self._images.file_bytes

    def scan(self, after: bytes, until: bytes, page_rows: int) -> Iterator[Row]:
        self._require_open()
        return self._scan_from(after + b"\0", until, min(max(page_rows, 2), ROWS_PER_STATEMENT))

    def preserve(self, rows: Iterable[OldRow]) -> None:
        """Save the rows that are about to change, or abandon the view."""
        batch: list[OldRow] = []
        size = 0
        try:
            for row in rows:
                batch.append(row)
                size += len(row.key) + len(row.value or row.next_key)
                if size >= BATCH_BYTES or len(batch) == ROWS_PER_STATEMENT:
                    self._save(batch, size)
                    batch, size = [], 0
            if batch:
                self._save(batch, size)
        except DynamoError as error:
            self._abandon(str(error))

    def check_room(self, more_bytes: int = 0) -> None:
        is_large = self.disk_bytes + more_bytes > TOLERATED_BYTES
        if is_large and self.owner.spare_bytes() < more_bytes:
            self._abandon(_NO_ROOM)

    def close(self) -> None:
        self._end("the snapshot is closed", waits=self.disk_bytes <= TOLERATED_BYTES)

    def _scan_from(self, start: bytes, until: bytes, limit: int) -> Iterator[Row]:
        while start < until:
            page = self._read_page(start, until, limit)
            with self._using_images() as images:
                added = images.find_added([key for key, _ in page])
                end = until
                if len(page) == limit:
                    end = min(until, max([page[-1][0] + b"\0", *added.values()]))
                replaced = images.read_replaced(start, end, limit)
            if len(replaced) == limit:
                end = replaced[-1][0] + b"\0"
                page = [row for row in page if row[0] < end]
            if added or replaced:
                kept = {key: value for key, value in page if key not in added}
                page = sorted((kept | dict(replaced)).items())
            yield from page
            start = end

    def _save(self, rows: list[OldRow], size: int) -> None:
        self.check_room(size)
        with self._using_images() as images:
            images.save(
                replaced=[(row.key, row.value) for row in rows if row.value is not None],
                added=[(row.key, row.next_key) for row in rows if row.value is None],
            )

    @contextmanager
    def _using_images(self) -> Iterator[BeforeImages]:
        with self._lock:
            self._require_open()
            try:
                yield self._images
            except OSError as error:
                self._abandon(f"its file of overwritten values failed ({error})")
                raise ViewAbandoned(self._end_reason) from error

    def _require_open(self) -> None:
        if self._end_reason:
            raise ViewAbandoned(self._end_reason)

    def _abandon(self, cause: str) -> None:
        remedy = "add disk space, or back up when there are fewer writes"
        self._end(f"the node gave up the snapshot: {cause}; {remedy}", waits=True)

    def _end(self, reason: str, *, waits: bool) -> None:
        with self._lock:
            self._end_reason = self._end_reason or reason
            self._images.delete(waits=waits)
