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
_EMPTY_PACKAGES = ("dynamo_client.backups.transfer",)
"""Imported as empty packages, so that the modules in them can be found."""
MOVED_PACKAGES = {
    "dynamo.certificates": "dynamo.wire.certificates",
    "dynamo.dynamodb": "dynamo.transactions.dynamodb",
    "dynamo.health": "dynamo.toolkit.health",
    "dynamo.inputs": "dynamo.toolkit.inputs",
    "dynamo.operations.health": "dynamo.toolkit.health",
    "dynamo.process": "dynamo.toolkit.process",
    "dynamo.rpc": "dynamo.wire.rpc",
    "dynamo.staleness": "dynamo.toolkit.staleness",
    "dynamo.table_model": "dynamo.transactions.table_model",
    "dynamo.terminal": "dynamo.toolkit.terminal",
    "dynamo.tracing": "dynamo.wire.tracing",
}
"""Packages that have moved with all their modules."""
MOVED_MODULES = {
    "dynamo.doors": "dynamo.entrypoints",
    "dynamo.keys": "dynamo.model.keys",
    "dynamo.messages_members": "dynamo.messages.membership",
    "dynamo.schema": "dynamo.model.schema",
    "dynamo.storage.checkpoint": "dynamo.storage.table.checkpoint",
    "dynamo.storage.lmdb_table": "dynamo.storage.table.lmdb_table",
    "dynamo.storage.memory_engine": "dynamo.storage.memory.engine",
    "dynamo.storage.recovery": "dynamo.storage.wal.recovery",
    "dynamo.storage.tables": "dynamo.storage.table.port",
    "dynamo.types": "dynamo.model.types",
    "dynamo.util.outliers": "dynamo.model.outliers",
    "dynamo.util.round_trips": "dynamo.model.round_trips",
    "dynamo.wire.in_process": "dynamo.wire.embedded",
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
    "dynamo_node.certificates": "dynamo.wire.certificates",
    "dynamo_node.config.yaml_tree": "dynamo.toolkit.cluster_file.yaml_tree",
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
_SPLIT_OFF = {("dynamo.wire.embedded", "load_shared_store"): "dynamo_client._runtime.shared_store"}
"""Released names that did not move with their module, and where they are."""


class AliasImporter:
    """Import a released path as a module that forwards attribute lookups to its replacement.

    It does not extend `importlib.abc.Loader`, whose module is slow to import.
    """

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if name in _EMPTY_PACKAGES:
            return ModuleSpec(name, None, is_package=True)
        if (moved := _find_new_path(name)) is None:
            return None
        return ModuleSpec(
            name, cast("Loader", self), loader_state=moved, is_package=name not in MOVED_MODULES
        )

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        target = import_module(module.__spec__.loader_state)
        public = [name for name in vars(target) if not name.startswith("_")]
        vars(module).update(__getattr__=partial(_look_up, target), __all__=public)


def _find_new_path(name: str) -> str | None:
    for old, new in MOVED_PACKAGES.items():
        if f"{name}.".startswith(f"{old}."):
            return new + name.removeprefix(old)
    return MOVED_MODULES.get(name)


def _look_up(target: ModuleType, name: str) -> object:
    if path := _SPLIT_OFF.get((target.__name__, name)):
        target = import_module(path)
    return getattr(target, RENAMED.get(name, name))


def install_aliases() -> None:
    """Register the importer behind the standard ones."""
    sys.meta_path.append(AliasImporter())
