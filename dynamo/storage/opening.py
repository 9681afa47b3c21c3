"""Open the engine in a data directory.

DIR/LOCK                    held while the engine is open
DIR/log-0000000000000007    log segments
DIR/ballast                 space held back for deletes on a full disk
DIR/table/data.mdb          the checkpoint table
"""

from dynamo.encryption.keyring import Keyring
from dynamo.errors import StorageFailed
from dynamo.storage.engine import LogEngine
from dynamo.storage.files import OsFiles
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.storage.port import Engine, EngineOptions, MetaCheck
from dynamo.storage.system import file_size_limit
from dynamo.storage.table.compaction import Compactor
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.prefetch import TablePrefetcher
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.recovery import Recovery

FILE_BYTES_MIN = 16 << 20
"""The lowest usable RLIMIT_FSIZE: the largest log group must fit in one segment."""


def open_engine(
    path: str,
    options: EngineOptions,
    keyring: Keyring | None = None,
    is_finalized: MetaCheck | None = None,
) -> tuple[Engine, Recovery]:
    """Open or create the store in `path`; return the engine and the result of recovery.

    With `keyring` the store is encrypted from now on; see `LogEngine.open`. Blocks while the log is
    replayed. Raises DirectoryInUse, CorruptData, DiskFull, StorageFailed, KeyUnavailable.
    """
    if options.durability == "memory":
        in_memory = MemoryEngine(options)
        return in_memory, in_memory.open()
    limit = file_size_limit()
    if limit < FILE_BYTES_MIN:
        raise StorageFailed(
            f"the file size limit is {limit} bytes, but a store needs {FILE_BYTES_MIN}; "
            "raise `ulimit -f`"
        )
    options = options._replace(segment_bytes=min(options.segment_bytes, limit))
    files = OsFiles(path, is_pinned=options.is_pinned)
    try:
        table = LmdbTable(f"{path}/table")
        codec = ValueCodec(keyring)
        compactor = Compactor(table, files, options, codec)
        engine = LogEngine(files, table, options, compactor, codec, TablePrefetcher(table))
    except BaseException:
        files.release()
        raise
    try:
        return engine, engine.open(is_finalized)
    except BaseException:
        engine.close()
        raise
