"""The store of a local shop, founded with the services' tables.

Creating them afterwards takes an epoch each, which costs the nodes more than the rest of a start.
"""

from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from dynamo.config import ClusterConfig, ConfigError, builtin
from dynamo.model.schema import founding_schema
from dynamo.process.child import ChildProcess, LineHandler
from dynamo.process.programs import Readiness
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.tools.local.plan import NODES, ShopLayout

PARTITIONS = 32
"""Enough for eight nodes. Each node keeps Merkle state for every partition of every table."""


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
    # The services do not need the node's modules.

    from dynamo_node.config.loader import load
    from dynamo_node.config.renderer import render

    if layout.regions:  # the services place those tables
        return None
    config = builtin(NODES, str(layout.store), layout.store_port)
    if not layout.store.exists():
        config = _add_tables(config, layout.secure)
    else:
        try:
            saved = load(layout.store / "cluster.yml")
        except (ConfigError, OSError):  # `dynamo-node up` creates the file or reports its problem
            return None
        if saved.tables == config.tables:
            return None
        config = replace(config, tables=saved.tables, partitions=saved.partitions)
    file = layout.run / "store.yml"
    file.write_text(render(config), encoding="utf-8")
    return file


def _add_tables(config: ClusterConfig, is_secure: bool) -> ClusterConfig:
    specs = [
        spec.for_service(service.name) if is_secure else spec
        for service in SERVICES.values()
        for spec in service.tables
    ]
    schema = founding_schema(config.tables, ())
    for name, spec in {spec.name: spec for spec in specs}.items():
        options = {"conflict_rule": spec.conflict_rule, **spec.fields}
        schema = schema.created(name, options, NODES, config.limits)
    return replace(config, tables=schema.tables, partitions=PARTITIONS)
