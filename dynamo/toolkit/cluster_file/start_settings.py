"""What a node reports of the cluster.yml with which it started, to tell later edits from it.

Only digests are reported, and none of a default value, so that the report stays small.
"""

from collections.abc import Iterator, Mapping
from dataclasses import asdict
from hashlib import blake2b

from dynamo.config import ClusterConfig, Limits, NodeConfig, SecurityConfig, Timing
from dynamo.toolkit.cluster_file.tables import describe_tables

Digests = Mapping[str, str]
"""By the setting's path in the file. A table counts as one setting."""

TABLES = "tables."
_IGNORED = ("name", "host", "zone", "weight", "region", "data")
"""The ring has a node's name and place. No restart moves its data directory."""


def digest_settings(config: ClusterConfig, name: str) -> dict[str, str]:
    """Return the digests of the file's tables, and of the settings that this node reads."""
    node = config.node(name)
    values = _list_values(node, config.timing, config.limits, config.security)
    defaults = _list_values(NodeConfig(node.name, 1), Timing(), Limits(), SecurityConfig())
    digests = {path: _digest(value) for path, value in values.items() - defaults.items()}
    return digests | digest_tables(config)


def digest_tables(config: ClusterConfig) -> dict[str, str]:
    """Return the part of `digest_settings` that is the same for all nodes."""
    tables = describe_tables(config.tables)
    return {TABLES + name: _digest(repr(settings)) for name, settings in tables.items()}


def list_changed_settings(started: Digests, edited: Digests) -> list[str]:
    """Return the paths of the edits that a restart applies."""
    paths = {path for path, _ in started.items() ^ edited.items()}
    return sorted(path for path in paths if not path.startswith(TABLES))


def _list_values(
    node: NodeConfig, timing: Timing, limits: Limits, security: SecurityConfig
) -> dict[str, str]:
    own = {key: value for key, value in asdict(node).items() if key not in _IGNORED}
    # The paths of keys and certificates may differ between the hosts' copies of the file.
    secured = asdict(security) | {"encryption_key_file": bool(security.encryption_key_file)}
    if tls := security.tls:
        secured["tls"] = {"mode": tls.mode, "client_certificates": tls.client_certificates}
    else:
        del secured["tls"]
    shared = {"timing": asdict(timing), "limits": asdict(limits), "security": secured}
    return dict(_flatten({f"nodes.{node.name}": own, **shared}))


def _flatten(section: Mapping[str, object], prefix: str = "") -> Iterator[tuple[str, str]]:
    for key, value in section.items():
        if isinstance(value, Mapping):
            yield from _flatten(value, f"{prefix}{key}.")
        else:
            yield prefix + key, repr(float(value) if type(value) is int else value)


def _digest(text: str) -> str:
    return blake2b(text.encode(), digest_size=4).hexdigest()
