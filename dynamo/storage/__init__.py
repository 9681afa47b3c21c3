"""The storage engine: a write-ahead log and memtables in front of LMDB."""

from dynamo.storage.engine import LogEngine
from dynamo.storage.files import DirectoryInUse, DiskFull, Files, OsFiles
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.storage.opening import open_engine
from dynamo.storage.port import Durability, Engine, EngineOptions
from dynamo.storage.wal.recovery import Recovery

__all__ = [
    "DirectoryInUse",
    "DiskFull",
    "Durability",
    "Engine",
    "EngineOptions",
    "Files",
    "LogEngine",
    "MemoryEngine",
    "OsFiles",
    "Recovery",
    "open_engine",
]
