"""Open a node's store, and quarantine it only if verification confirms damage.

See design/storage.md#quarantine.
"""

from pathlib import Path

import structlog

from dynamo.config import NodeConfig
from dynamo.encryption.key_file import load_keyring
from dynamo.errors import CorruptData, StorageFailed
from dynamo.membership.upgrade import has_protocol_10
from dynamo.storage.offline import verify_store
from dynamo.storage.opening import open_engine
from dynamo.storage.port import Engine, EngineOptions
from dynamo.storage.wal.recovery import Recovery
from dynamo.toolkit.process.files import write_atomically
from dynamo_node.recovery import quarantine
from dynamo_node.recovery.quarantine import SUSPECT_MARKER

FIRST_SEGMENT_BYTES = 512 << 10
"""The log segments of a small store in an application's process. Raising it: fewer checkpoints,
but an empty store takes up to nine times this much disk."""
TABLE_PER_SEGMENT = 32
"""Segments grow with the table, whose checkpoints cost more the larger it is."""
RESERVE_BYTES_MIN = 16 << 20
"""Room for a few checkpoint slices and small log segments. The memtable shrinks to fit it."""

log = structlog.get_logger()


def open_store(
    node: NodeConfig,
    engine: Engine | None = None,
    key_file: str = "",
    has_small_log: bool = False,
    is_pinned: bool = False,
) -> tuple[Engine, Recovery]:
    """Open the node's store (or the given one) and return what was found in it. Blocks.

    A store that is damaged, or belongs to an ended membership, moves to `damaged-N`; the node then
    starts empty and rebuilds. Any other failure raises and leaves the files in place. That
    includes KeyUnavailable, for a missing or wrong `key_file`. `has_small_log` sizes the log by the
    data, instead of for the highest write rate. `is_pinned` is that of `EngineOptions`.
    """
    if engine is not None:
        return engine, engine.open()
    if node.limits.disk_reserve_bytes < RESERVE_BYTES_MIN and node.durability != "memory":
        log.warning(
            "limits.disk_reserve_bytes is too small to flush the memtable; using the minimum",
            configured=node.limits.disk_reserve_bytes,
            minimum=RESERVE_BYTES_MIN,
        )
    options = EngineOptions(
        durability=node.durability,
        memory_bytes_max=node.limits.memory_table_bytes_max,
        disk_reserve_bytes=choose_reserve_bytes(node),
        watch_writes_max=node.limits.watch_writes_max,
        watch_bytes_max=node.limits.watch_bytes_max,
        watched_tables_bytes_max=node.limits.watched_tables_bytes_max,
        is_pinned=is_pinned,
    )
    root = Path(node.data)
    if has_small_log:
        options = _fit_log(options, root / "table" / "data.mdb")
    keyring = load_keyring(key_file) if key_file else None
    reason = quarantine.confirm_marker(root, keyring)
    if reason is None:
        if stores := [store.name for store in quarantine.list_stores(root)]:
            log.warning("quarantined data exists; see `dynamo-node recover --help`", stores=stores)
        try:
            opened, recovery = open_engine(node.data, options, keyring, has_protocol_10)
        except CorruptData as error:
            if not verify_store(node.data, keyring).problems:
                raise StorageFailed(
                    f"cannot open {root}: {error}; verification found no damage, so the files "
                    "were left in place; move them away to rebuild from the other nodes"
                ) from error
            reason = str(error)
        else:
            if stores and recovery.fresh:  # stopped right after the move: never a new cluster
                recovery = recovery._replace(damaged=True, fresh=False)
            return opened, recovery
    log.error("store quarantined; rebuilding from peers", reason=reason)
    quarantine.move_aside(root, reason)
    opened, recovery = open_engine(node.data, options, keyring)
    return opened, recovery._replace(damaged=True, fresh=False)


def choose_reserve_bytes(node: NodeConfig) -> int:
    """Return the disk reserve in effect."""
    return max(node.limits.disk_reserve_bytes, RESERVE_BYTES_MIN)


def _fit_log(options: EngineOptions, table: Path) -> EngineOptions:
    table_bytes = table.stat().st_blocks * 512 if table.exists() else 0
    segment_bytes = FIRST_SEGMENT_BYTES
    while segment_bytes * TABLE_PER_SEGMENT < table_bytes:
        segment_bytes *= 2
    if segment_bytes >= options.segment_bytes:
        return options
    log_bytes_max = options.log_bytes_max * segment_bytes // options.segment_bytes
    return options._replace(segment_bytes=segment_bytes, log_bytes_max=log_bytes_max)


def mark_suspect(node: NodeConfig, reason: str) -> None:
    """Mark the store as suspect, so that the next start verifies it."""
    if node.durability != "memory":
        write_atomically(Path(node.data) / SUSPECT_MARKER, f"{reason}\n")
