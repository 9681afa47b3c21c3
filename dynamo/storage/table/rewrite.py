"""Online copy of the table into a new, densely packed file, with the current compression and key.

Invariant: the copy equals the table for all keys up to the cursor, because checkpoints apply their
writes to both. The table stays authoritative until one atomic rename replaces it, so a crash
leaves at most an unfinished copy, which the next start deletes.
"""

import shutil
import sys

from dynamo.errors import StorageFailed
from dynamo.storage.files import DiskFull
from dynamo.storage.system import address_space_limit
from dynamo.storage.table.checkpoint import recode_states
from dynamo.storage.table.key_usage import active_key, encode_key_usage
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.port import AFTER_ALL_KEYS, Items
from dynamo.storage.values import ValueCodec


def remove_copy(table: LmdbTable) -> None:
    """Delete the directory of a copy, if there is one."""
    shutil.rmtree(_copy_path(table), ignore_errors=True)


def _copy_path(table: LmdbTable) -> str:
    return f"{table.path}/compacting"


class Rewrite:
    """One copy in progress. Only one of its methods or `LmdbTable.write` may run at a time."""

    def __init__(self, table: LmdbTable, slice_bytes: int, codec: ValueCodec) -> None:
        self._codec = codec
        self._table = table
        self._slice_bytes = slice_bytes
        self._copy: LmdbTable | None = None
        self._cursor = self._meta_cursor = b""
        self.failure = ""
        """Why the copy must be discarded. The table is unaffected."""
        table.on_write = self._mirror

    @property
    def is_complete(self) -> bool:
        """Whether the copy holds all items and metadata."""
        return self._meta_cursor == AFTER_ALL_KEYS and not self.failure

    def copy_slice(self) -> int:
        """Blocking job. Copy the next items and return their size in bytes."""
        items = self._table.read_slice(self._cursor, AFTER_ALL_KEYS, self._slice_bytes)
        recoded: Items = [(key, self._codec.recode(key, value or b"")) for key, value in items]
        self._write(recoded, {} if items else self._read_meta())
        self._cursor = items[-1][0] if items else AFTER_ALL_KEYS
        if self.is_complete and self._copy and self._copy.count_rows() != self._table.count_rows():
            # A damaged key is out of order and can make the cursor skip healthy rows.
            self.failure = "the copy has a different row count; run `dynamo-node verify`"
        return sum(len(value or b"") for _, value in items)

    def install(self) -> None:
        """Replace the table's file. Call from the thread that reads the table."""
        assert self.is_complete, "an incomplete copy would lose data"
        self._detach()
        self._table.replace_file(_copy_path(self._table))

    def clean_up(self) -> int:
        """Blocking job. Delete the unfinished copy or, after `install`, the replaced file."""
        self._detach()
        remove_copy(self._table)
        return 0

    def _read_meta(self) -> dict[str, bytes]:
        """Return the next slice of the metadata, which includes the pages of the due index."""
        rows = self._table.read_meta_slice(self._meta_cursor, self._slice_bytes)
        is_last = sum(map(len, rows.values())) < self._slice_bytes
        self._meta_cursor = AFTER_ALL_KEYS if is_last else max(rows)
        meta = {name.decode(errors="replace"): value for name, value in rows.items()}
        meta |= recode_states(meta, self._codec)
        if is_last and self._codec.keyring is not None:
            meta |= encode_key_usage(active_key(self._codec.keyring))
        return meta

    def _detach(self) -> None:
        self._table.on_write = None
        if self._copy is not None:
            self._copy.close()
            self._copy = None

    def _mirror(self, items: Items, meta: dict[str, bytes]) -> None:
        self._write([(key, value) for key, value in items if key <= self._cursor], meta)

    def _write(self, items: Items, meta: dict[str, bytes]) -> None:
        if self.failure:
            return
        try:
            if self._copy is None:
                remove_copy(self._table)
                # A small map leaves address space to the process under RLIMIT_AS. Without that
                # limit, the copy must be able to grow: decompression has no useful bound.
                usage = self._table.usage()
                map_bytes = usage.limit_bytes
                if address_space_limit() < sys.maxsize:
                    map_bytes = 2 * usage.used_bytes + (128 << 20)
                self._copy = LmdbTable(_copy_path(self._table), map_bytes)
            if self._table.heap is not None:
                self._copy.start_packing()
            self._copy.write(items, meta)
            self._copy.refresh()
        except (DiskFull, StorageFailed) as error:
            self.failure = str(error)
