"""The store of a local shop, founded with the services' tables.

Creating them afterwards takes an epoch each, which costs the nodes more than the rest of a start.
"""

from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from dynamo.toolkit.process.child import ChildProcess, LineHandler
from dynamo.toolkit.process.programs import Readiness
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.tools.local.plan import ShopLayout

PARTITIONS = 32
"""Enough for eight nodes. Each node keeps Merkle state for every partition of every table."""
_SAMPLE_TABLES = {
    "cart": {"id": 1, "conflict_rule": "siblings", "pr": 0},
    "session": {"id": 2, "conflict_rule": "lww", "sloppy": False},
    "catalog": {"id": 3, "conflict_rule": "lww", "r": 1},
    "document": {"id": 7, "conflict_rule": "crdt"},
    "ledger": {"id": 8, "conflict_rule": "strong"},
}
"""Those of `dynamo-node up`, which must be able to open the store alone for a restore."""
_FIRST_TABLE_ID = 100


class StoreProgram(NamedTuple):
    """Chooses the configuration at each start, because the directory may have been replaced."""

    layout: ShopLayout
    name: str = "store"

    def start(self, on_line: LineHandler) -> AbstractContextManager[tuple[ChildProcess, Readiness]]:
        return self.layout.build_store(write_store_config(self.layout)).start(on_line)


def write_store_config(layout: ShopLayout) -> Path | None:
    """Write the store's configuration, or return None if it needs the built-in one.

    A store keeps its founding tables, so that a node that starts empty agrees with the others.
    """
    if layout.regions:  # the services place those tables
        return None
    if not layout.store.exists():
        tables, partitions = _list_tables(layout.secure), PARTITIONS
    else:
        try:
            saved = yaml.safe_load((layout.store / "cluster.yml").read_bytes())
            tables, partitions = dict(saved["tables"]), saved["cluster"]["partitions"]
        except OSError, yaml.YAMLError, LookupError, TypeError, ValueError:
            return None  # `dynamo-node up` creates the file or reports its problem
        if tables.keys().isdisjoint(_list_tables(layout.secure).keys() - _SAMPLE_TABLES.keys()):
            return None
    config = {
        "cluster": {"name": "local", "id": "local", "partitions": partitions},
        "nodes": layout.describe_nodes(),
        "tables": tables,
        "timing": {"preset": "local"},
    }
    file = layout.directory / ".store.yml"  # generated at each start
    file.write_text(yaml.safe_dump(config, sort_keys=False), encoding="utf-8")
    return file


def _list_tables(is_secure: bool) -> dict[str, Any]:
    specs = [
        spec.for_service(service.name) if is_secure else spec
        for service in SERVICES.values()
        for spec in service.tables
    ]
    return _SAMPLE_TABLES | {
        spec.name: {"id": id, "conflict_rule": spec.conflict_rule, **spec.fields}
        for id, spec in enumerate({each.name: each for each in specs}.values(), _FIRST_TABLE_ID)
    }
