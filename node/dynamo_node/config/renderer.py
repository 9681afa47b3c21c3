"""Render a `ClusterConfig` as a commented `cluster.yml`; `parse(render(c)) == c`."""

from collections.abc import Sequence
from dataclasses import MISSING, Field, fields, is_dataclass
from typing import Any

import yaml

from dynamo.config import (
    PRESETS,
    ClusterConfig,
    Limits,
    NodeConfig,
    NodeLimits,
    Shaping,
    TableConfig,
    Timing,
)

NEXT_LINE = "\x85"
"""PyYAML writes this character unescaped and indents after it, which does not round-trip."""

_TEMPLATE = """\
# dynamo-kv cluster configuration. All settings: docs/reference/configuration.md.
#
#   dynamo-node up --config cluster.yml                all nodes on this machine, data in ./data
#   dynamo-node run --config cluster.yml --name {first:<6} one node, in the foreground
#
# For several hosts: set a unique id (openssl rand -hex 16) and each node's address, then copy this
# file to every host. Beyond loopback, a node needs TLS; see docs/operate/deployment.md.

cluster:
  name: {name}
  # Peers with a different id are rejected. `local` works on one machine only: it is replaced by a
  # random id, stored in the file cluster-id next to the node directories.
  id: {id}
  # Q: a power of two; best at least 4 per node and 2 per worker. Cannot be changed later.
  partitions: {partitions}
{founding_limits}
# Defaults for every node and table. durability: fsync, interval or memory.
# sloppy: use fallback nodes when owners are unreachable; false means strict quorums.
defaults:
  node: {node_defaults}
  table: {table_defaults}

# port: native protocol, for peers and Python clients. metrics_port: Prometheus and /health.
# Optional: address; host, zone and region (failure domains); weight, workers, limits;
# listen_address and listen_port when they differ from the advertised ones (containers, NAT).
nodes:
{nodes}

# Tables created at the first start; afterwards use `dynamo table`.
# n: replicas; r, w: read and write quorums, which overlap when r + w > n. ttl: expiry, such as 30d.
# pr: how many of a sloppy read's r answers must come from the item's owners; by default 1.
# conflict_rule: siblings (keep concurrent writes), lww (last write wins), crdt (counters, sets and
# maps) or strong (linearizable).
tables:
{tables}

# A preset (lan, wan, local or test) and overrides, such as request_timeout_ms: 2000.
timing: {timing}

# Overrides of the size limits. Give all nodes the same.
limits: {limits}
"""

_SECURITY = """
# See docs/operate/security.md.
security: {security}
"""

_NODE_SHARED = ("address", "zone", "durability", "interval_ms")
_NODE_SHOWN = ("address", "durability")
_NODE_FIRST = ("port", "grpc_port", "metrics_port", "data")
_TABLE_FIRST = ("id", "n", "r", "w", "conflict_rule")


def render(config: ClusterConfig) -> str:
    """Return the text of a configuration file for `config`."""
    node_defaults = _common_settings(config.nodes, _NODE_SHARED, _NODE_SHOWN)
    table_defaults = (
        {"sloppy": any(table.sloppy for table in config.tables)} if config.tables else {}
    )
    nodes = {str(node.name): _node_settings(node, node_defaults) for node in config.nodes}
    tables = {table.name: _table_settings(table, table_defaults) for table in config.tables}
    security = _nested_settings(config.security)
    founding = config.founding_limits and _flow(_differences(config.founding_limits, Limits, {}))
    return (_TEMPLATE + (_SECURITY if security else "")).format(
        first=config.nodes[0].name,
        name=_flow(config.name),
        id=_flow(config.id),
        partitions=config.partitions,
        founding_limits=f"  founding_limits: {founding}\n" if founding else "",
        node_defaults=_flow(node_defaults),
        table_defaults=_flow(table_defaults),
        nodes=_format_aligned(nodes),
        tables=_format_aligned(tables),
        timing=_flow(_timing_settings(config.timing)),
        limits=_flow(_differences(config.limits, Limits, {})),
        security=_flow(security),
    )


def _nested_settings(section: Any) -> dict[str, Any]:
    """Return the fields of a section and its subsections that differ from their defaults."""
    return {
        name: _nested_settings(value) if is_dataclass(value) else value
        for name, value in _differences(section, type(section), {}).items()
    }


def _node_settings(node: NodeConfig, defaults: dict[str, Any]) -> dict[str, Any]:
    values = _differences(node, NodeConfig, defaults, _NODE_FIRST)
    if not node.configured_host:
        del values["host"]
    for name, kind in (("limits", NodeLimits), ("shaping", Shaping)):
        if name in values:
            values[name] = _differences(values[name], kind, {})
    return values


def _table_settings(table: TableConfig, defaults: dict[str, Any]) -> dict[str, Any]:
    values = _differences(table, TableConfig, defaults, _TABLE_FIRST)
    if table.regions:
        values["regions"] = dict(table.regions)
        for name in ("n", "r", "w") if table.is_global else ("n",):
            del values[name]
    return values


def _timing_settings(timing: Timing) -> dict[str, Any]:
    """Return the closest preset and the values that differ from it."""
    candidates = [
        {"preset": name, **_differences(timing, Timing, vars(preset))}
        for name, preset in PRESETS.items()
    ]
    return min(candidates, key=len)


def _common_settings(
    values: Sequence[NodeConfig],
    names: tuple[str, ...],
    shown: tuple[str, ...],
) -> dict[str, Any]:
    """Return the fields on which all `values` agree, omitting defaults unless in `shown`."""
    shared: dict[str, Any] = {}
    for field in fields(values[0]) if values else ():
        own = [getattr(value, field.name) for value in values]
        is_shown = field.name in shown or own[0] != _default(field)
        if field.name in names and own.count(own[0]) == len(own) and is_shown:
            shared[field.name] = own[0]
    return shared


def _differences(
    value: Any, kind: type[Any], defaults: dict[str, Any], always: tuple[str, ...] = ()
) -> dict[str, Any]:
    """Return the `always` fields, then those that differ from `defaults` or the class default."""
    names = [*always, *(field.name for field in fields(kind) if field.name not in always)]
    by_name = {field.name: field for field in fields(kind)}
    return {
        name: getattr(value, name)
        for name in names
        if name in always
        or (name != "name" and getattr(value, name) != defaults.get(name, _default(by_name[name])))
    }


def _default(field: Field[Any]) -> object:
    if field.default_factory is not MISSING:
        return field.default_factory()
    return field.default


def _format_aligned(sections: dict[str, dict[str, Any]]) -> str:
    width = max((len(_flow(name)) for name in sections), default=0) + 1
    return "\n".join(
        f"  {_flow(name) + ':':<{width}} {_flow(values)}" for name, values in sections.items()
    )


def _flow(value: object) -> str:
    """A value on one line of YAML."""
    text = _dump(value, unicode=True)
    return _dump(value, unicode=False) if NEXT_LINE in text else text


def _dump(value: object, *, unicode: bool) -> str:
    text: str = yaml.safe_dump(
        [value], default_flow_style=True, width=1 << 20, sort_keys=False, allow_unicode=unicode
    )
    return text.strip()[1:-1]
