"""Rewrite the recovered stores without the tables that have left the node's region.

    recovered-N ─copy─▶ rewriting ─▶ rewritten-N ─delete the original─▶ recovered-N

Invariant: only a store whose data `recover` has merged or found on other replicas is rewritten,
and only after the node has handed over and erased the table itself. It keeps every readable record
of the other tables. A `damaged-N` may hold the moved table's only copy, so it never changes.

See design/regions.md#residency.
"""

import asyncio
import shutil
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from threading import Event

import msgspec
import structlog

from dynamo.encryption.key_file import load_keyring
from dynamo.encryption.keyring import Keyring
from dynamo.errors import DynamoError, StorageFailed
from dynamo.membership.topology import Topology
from dynamo.model.keys import find_item, table_of_key
from dynamo.model.types import ItemKey, NodeId
from dynamo.storage.files import make_directory, sync_names
from dynamo.storage.offline import OfflineStore, read_store
from dynamo.storage.opening import FILE_BYTES_MIN, open_engine
from dynamo.storage.port import EngineOptions
from dynamo.toolkit.process.files import write_atomically
from dynamo_node.recovery import metadata, quarantine
from dynamo_node.recovery.records import flush
from dynamo_node.runtime.node import Node

POLL_S = 1.0
PAUSE_RECORDS, PAUSE_S = 64, 0.002
"""The copy runs in a thread, and pauses to leave the interpreter to the node."""

_STAGING, _REWRITTEN, _ERASED = "rewriting", "rewritten-", "erased-tables"
_OPTIONS = EngineOptions(
    memory_bytes_max=32 << 20, segment_bytes=FILE_BYTES_MIN, disk_reserve_bytes=0
)

log = structlog.get_logger()


class RecoveredStores:
    """The `recovered-N` directories of a running node."""

    def __init__(self, node: Node, root: Path) -> None:
        self._node, self._root = node, root
        self._stopping = Event()
        self._kept: set[Path] = set()
        self.erased: dict[str, tuple[int, ...]] = {}
        """By path, the ids of the erased tables. A store that must stay as it is has no entry."""

    async def run(self) -> None:
        """Follow the node's erasures while it has a store set aside. Stores appear at a start."""
        with suppress(OSError):
            await asyncio.to_thread(_finish_rewrites, self._root)
            while await self._erase_next():
                await asyncio.sleep(POLL_S)
        self.erased = {}

    async def _erase_next(self) -> bool:
        tables = frozenset(self._node.engine.disk_status().get("erased_tables", ()))
        job = asyncio.ensure_future(
            asyncio.to_thread(self._erase, tables, self._node.core.topology)
        )
        try:
            return await asyncio.shield(job)
        except asyncio.CancelledError:  # The directory's lock must outlast the thread.
            self._stopping.set()
            await asyncio.gather(job, return_exceptions=True)
            raise

    def _erase(self, tables: frozenset[int], topology: Topology) -> bool:
        stores = quarantine.list_stores(self._root, include_recovered=True)
        # What an evicted node had not shipped exists nowhere else, also in its older stores.
        ended = [*map(quarantine.is_from_ended_membership, stores), True].index(True)
        usable = filter(quarantine.is_recovered, stores[:ended])
        erased = {store: _read_erased(store) for store in usable if store not in self._kept}
        self.erased = {str(store): ids for store, ids in erased.items()}
        for store, ids in erased.items():
            if not tables.issubset(ids) and not self._stopping.is_set():
                try:
                    self._rewrite(store, sorted(tables.union(ids)), topology)
                except (OSError, DynamoError) as error:
                    self._kept.add(store)
                    log.warning("a moved table is not erased", store=str(store), reason=str(error))
                finally:
                    _finish_rewrites(self._root)
        return bool(stores)

    def _rewrite(self, store: Path, erased: Collection[int], topology: Topology) -> None:
        config, staging = self._node.config, self._root / _STAGING
        size = sum(file.stat().st_size for file in store.rglob("*"))
        reserve = config.node(self._node.me).limits.disk_reserve_bytes
        if shutil.disk_usage(self._root).free < 2 * size + reserve:
            raise StorageFailed("its copy needs more free space; free some, and restart the node")
        key_file = config.security.encryption_key_file
        keyring = load_keyring(key_file) if key_file else None
        with read_store(str(store), keyring) as source:
            _check_merged(self._node.me, source, topology)
            # A dropped table may have been the change log of a moved one.
            kept = {table.id for table in topology.schema.tables}.difference(erased)
            make_directory(str(staging))
            if not self._copy(source, staging, kept, keyring):
                return
        with suppress(FileNotFoundError):
            shutil.copy(store / quarantine.SUSPECT_MARKER, staging)
        write_atomically(staging / _ERASED, msgspec.json.encode(erased).decode())
        if store.exists():  # unless an operator has deleted it
            staging.rename(self._root / store.name.replace("recovered-", _REWRITTEN))
            sync_names(str(self._root))
            log.info("moved tables erased", store=str(store))

    def _copy(
        self, source: OfflineStore, target: Path, tables: Collection[int], keyring: Keyring | None
    ) -> bool:
        """Return False if the node is stopping."""
        engine, _ = open_engine(str(target), _OPTIONS, keyring, lambda _: True)
        try:
            for name in filter(metadata.is_recoverable, source.states):
                engine.put_meta(name, source.states[name])
            for number, (key, record) in enumerate(source.records()):
                if table_of_key(find_item(ItemKey(key))) in tables:
                    engine.put(ItemKey(key), record, None)
                if engine.checkpoint_due():
                    flush(engine)
                if number % PAUSE_RECORDS == 0 and self._stopping.wait(PAUSE_S):
                    return False
            flush(engine)
            engine.sync()
        finally:
            engine.close()
        return True


def _check_merged(node: NodeId, source: OfflineStore, topology: Topology) -> None:
    old = metadata.read_metadata(node, source.states.get)
    if old is None or old.topology.epoch > topology.epoch:
        raise StorageFailed("its tables are unknown; delete it once its data is not needed")
    if conflicts := metadata.find_conflicts(topology, old.topology):
        raise StorageFailed(f"it has the table {conflicts[0].name}, which was never recovered")


def _read_erased(store: Path) -> tuple[int, ...]:
    try:
        return msgspec.json.decode((store / _ERASED).read_bytes(), type=tuple[int, ...])
    except FileNotFoundError, msgspec.DecodeError:
        return ()


def _finish_rewrites(root: Path) -> None:
    """Discard an unfinished copy, and put a finished one in its original's place."""
    with suppress(FileNotFoundError):
        shutil.rmtree(root / _STAGING)
    for copy in root.glob(f"{_REWRITTEN}*"):
        original = root / copy.name.replace(_REWRITTEN, "recovered-")
        with suppress(FileNotFoundError):
            shutil.rmtree(original)
        copy.rename(original)
        sync_names(str(root))
