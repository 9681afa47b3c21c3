"""Read and verify a stopped store without changing it and without opening it in LMDB."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData
from dynamo.storage.checksum import verify_checksum
from dynamo.storage.files import OsFiles
from dynamo.storage.table import heap, long_keys, meta_rows
from dynamo.storage.table.checkpoint import STATE_PREFIX, Position, read_position, read_state
from dynamo.storage.table.key_usage import read_key_usage
from dynamo.storage.table.pages import PageFile, Tree
from dynamo.storage.table.port import MemoryTable
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.recovery import Replay
from dynamo.storage.wal.segment import Writes

PROBLEMS_LISTED = 20


class Findings:
    """The result of reading a store."""

    def __init__(self) -> None:
        self.records = 0
        self.problem_count = 0
        self.problems: list[str] = []
        """The first `PROBLEMS_LISTED` problems; empty for a healthy store."""

    def report(self, problem: str) -> None:
        """Record one problem."""
        self.problem_count += 1
        if len(self.problems) < PROBLEMS_LISTED:
            self.problems.append(problem)


class OfflineStore:
    """Everything readable in a table and its log. Damage is skipped and listed in `findings`."""

    def __init__(self, files: OsFiles, table_handle: int | None, keyring: Keyring | None) -> None:
        self._codec = ValueCodec(keyring)
        self.findings = Findings()
        self.states: dict[str, bytes] = {}
        """The node's metadata, by name."""
        self._logged: Writes = {}
        self._pages: PageFile | None = None
        self._trees: dict[bytes, Tree] = {}
        if table_handle is not None:
            with self._reporting():
                self._pages = PageFile(table_handle, self.findings.report)
                self._trees = self._pages.databases()
        self._replay_log(files, self._read_metadata())

    def records(self) -> Iterator[tuple[bytes, bytes]]:
        """Yield each record once, unordered. Call once; `findings` is complete afterwards."""
        for key, data in self._table_values():
            if key not in self._logged:
                try:
                    record = self._codec.decode(key, data)
                except CorruptData as error:
                    self.findings.report(str(error))
                else:
                    self.findings.records += 1
                    yield key, record
        for name, logged in self._logged.items():
            if isinstance(name, bytes) and logged is not None:
                self.findings.records += 1
                yield name, logged
        list(self._items(b"counters"))
        for segment, counts in self._items(heap.SEGMENTS):
            with self._reporting():
                verify_checksum(segment, counts)
        if self._pages is not None and self._pages.lacks_used_pages():
            self.findings.report("data.mdb is truncated")

    def verify(self) -> Findings:
        """Read all records, instead of calling `records`, and return the findings."""
        for _ in self.records():
            pass
        return self.findings

    def _table_values(self) -> Iterator[tuple[bytes, bytes]]:
        pages, tree = self._pages, self._trees.get(heap.HEAP)
        rows = long_keys.join_chunks(self._items(b"keys"), self._items(b"buckets"))
        if pages is None or tree is None:
            yield from rows
            return
        for _ in pages.items(tree):  # reports damaged pages, which a lookup only misses
            pass
        read_page = partial(pages.find, tree)
        for key, value in rows:
            is_packed = heap.is_pointer(key, value)
            yield key, heap.read_value(value, pages.page_bytes, read_page) if is_packed else value

    def _items(self, database: bytes) -> Iterator[tuple[bytes, bytes]]:
        if self._pages is not None and database in self._trees:
            yield from self._pages.items(self._trees[database])

    def _read_metadata(self) -> Position | None:
        table = MemoryTable()
        rows = meta_rows.join(self._items(b"meta"))
        table.meta = {name.decode(errors="replace"): data for name, data in rows}
        with self._reporting():
            read_key_usage(table.get_meta, self._codec.keyring)
        for stored_name in table.meta:
            if stored_name.startswith(STATE_PREFIX):
                name = stored_name.removeprefix(STATE_PREFIX)
                with self._reporting():
                    self.states[name] = read_state(table, name, self._codec) or b""
        if table.meta and not self._trees.keys() >= {b"keys", b"buckets", b"counters"}:
            self.findings.report("a database is missing from data.mdb")
        with self._reporting():
            return read_position(table)
        return None

    def _replay_log(self, files: OsFiles, position: Position | None) -> None:
        start = position or Position(0, 0, begun=False, clean=False)
        replay = Replay(start, self._logged.update, self._codec)
        with self._reporting():
            replay.run(files, new_table=position is None)
        if replay.damaged:
            self.findings.report(
                "synced writes are missing from the log"
                if position
                else "the log has no readable checkpoint to start from"
            )
        for name, value in self._logged.items():
            if isinstance(name, str):
                self.states[name] = value or b""

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except CorruptData as error:
            self.findings.report(str(error))


@contextmanager
def read_store(path: str, keyring: Keyring | None = None) -> Iterator[OfflineStore]:
    """Lock the store in `path` for reading.

    Raises DirectoryInUse, StorageFailed, KeyUnavailable, OSError.
    """
    with ExitStack() as stack:
        files = OsFiles(path)
        stack.callback(files.release)
        table, handle = f"{path}/table/data.mdb", None
        if os.path.exists(table) and os.path.getsize(table):
            handle = stack.enter_context(open(table, "rb")).fileno()
        yield OfflineStore(files, handle, keyring)


def verify_store(path: str, keyring: Keyring | None = None) -> Findings:
    """Check every page, checksum and log group in `path`. Raises as `read_store`."""
    with read_store(path, keyring) as store:
        return store.verify()
