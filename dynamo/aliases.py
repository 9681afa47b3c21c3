"""Keep released module paths importable after the modules have moved."""

import sys
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from importlib.abc import Loader

_TRANSFER_MODULES = [
    "csv_format",
    "dynamodb",
    "expiries",
    "export_files",
    "exporter",
    "formats",
    "importer",
    "parquet_format",
    "reader",
    "rows",
    "typed_json",
]
_HEALTH_MODULES = [
    "archives",
    "availability",
    "diagnosis",
    "findings",
    "grants",
    "hosts",
    "loss_summary",
    "losses",
    "machines",
    "redundancy",
    "region_checks",
    "regions",
    "reports",
    "restores",
    "workers",
]
_BACKUP_MODULES = {
    "closed_table": "restoring",
    "coverage": "snapshots",
    "manifest": "snapshots",
    "record_loader": "restoring",
    "renumbering": "restoring",
    "restore_control": "restoring",
    "restorer": "restoring",
    "snapshot_writer": "snapshots",
    "table_restorer": "restoring",
    "table_settings": "snapshots",
    "transactional": "restoring",
}
_MOVED_PACKAGES = ("dynamo.operations.health", "dynamo_client.backups.transfer")
"""Imported as empty packages, so that the modules in them can be found."""
MOVED_MODULES = {
    "dynamo.doors": "dynamo.entrypoints",
    "dynamo.keys": "dynamo.model.keys",
    "dynamo.messages_members": "dynamo.messages.membership",
    **{f"dynamo.operations.health.{name}": f"dynamo.health.{name}" for name in _HEALTH_MODULES},
    "dynamo.schema": "dynamo.model.schema",
    "dynamo.storage.checkpoint": "dynamo.storage.table.checkpoint",
    "dynamo.storage.lmdb_table": "dynamo.storage.table.lmdb_table",
    "dynamo.storage.memory_engine": "dynamo.storage.memory.engine",
    "dynamo.storage.recovery": "dynamo.storage.wal.recovery",
    "dynamo.storage.tables": "dynamo.storage.table.port",
    "dynamo.types": "dynamo.model.types",
    **{
        f"dynamo_client.backups.{name}": f"dynamo_client.backups.{package}.{name}"
        for name, package in _BACKUP_MODULES.items()
    },
    "dynamo_client.backups.single_table.loader": "dynamo_client.backups.restoring.loader",
    "dynamo_client.backups.progress": "dynamo_client.transfer.progress",
    **{
        f"dynamo_client.backups.transfer.{name}": f"dynamo_client.transfer.{name}"
        for name in _TRANSFER_MODULES
    },
    "dynamo_client.batches": "dynamo_client._requests.batch.operations",
    "dynamo_client.changes": "dynamo_client.streams.changes",
    "dynamo_client.document": "dynamo_client._requests.document",
    "dynamo_client.entries": "dynamo_client.streams.entries",
    "dynamo_client.group": "dynamo_client.streams.group",
    "dynamo_client.restore": "dynamo_client.backups.restoring.restorer",
    "dynamo_client.seeds": "dynamo_client._cluster.seeds",
    "dynamo_client.snapshot_files": "dynamo_client.backups.snapshots.manifest",
    "dynamo_client.strong_changes": "dynamo_client.streams.strong_changes",
    "dynamo_client.strong_entries": "dynamo_client.streams.strong_entries",
    "dynamo_client.sync_documents": "dynamo_client.sync.documents",
    "dynamo_client.sync_group": "dynamo_client.sync.group",
    "dynamo_client.sync_iterators": "dynamo_client.sync.iterators",
    "dynamo_client.sync_strong": "dynamo_client.sync.strong",
    "dynamo_client.sync_table": "dynamo_client.sync.table",
    "dynamo_client.transactions.errors": "dynamo.transactions.errors",
    "dynamo_client.transactions.schema": "dynamo.transactions.schema",
    "dynamo_client.transactions.values": "dynamo.transactions.values",
    "dynamo_client.view": "dynamo_client._cluster.view",
    "dynamo_node.certificates": "dynamo.certificates",
    "dynamo_node.config_file": "dynamo_node.config.loader",
    "dynamo_node.local_cluster": "dynamo_node.local.cluster",
}
RENAMED = {
    "AskChange": "AdminRequest",
    "ChangeIs": "AdminResponse",
    "Changing": "DocumentAccess",
    "Together": "ChangeBuffer",
}
"""Released names in those modules, and their present names."""


class AliasImporter:
    """Import a released path as a module that forwards attribute lookups to its replacement.

    It does not extend `importlib.abc.Loader`, whose module is slow to import.
    """

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if name in _MOVED_PACKAGES:
            return ModuleSpec(name, None, is_package=True)
        return ModuleSpec(name, cast("Loader", self)) if name in MOVED_MODULES else None

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        target = import_module(MOVED_MODULES[module.__name__])
        public = [name for name in vars(target) if not name.startswith("_")]
        vars(module).update(__getattr__=partial(_look_up, target), __all__=public)


def _look_up(target: ModuleType, name: str) -> object:
    return getattr(target, RENAMED.get(name, name))


def install_aliases() -> None:
    """Register the importer behind the standard ones."""
    sys.meta_path.append(AliasImporter())
