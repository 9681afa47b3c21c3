"""Read a cluster.yml: a whole one, or the nodes of a new region from a partial one."""

import re
import warnings
from dataclasses import fields
from pathlib import Path
from typing import Any

from dynamo.config import ClusterConfig, ConfigError, NodeConfig
from dynamo.errors import InvalidRequest
from dynamo.model.types import NodeId
from dynamo.toolkit.cluster_file.parser import load
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.text import read_text
from dynamo.toolkit.inputs.yaml_files import parse_yaml
from dynamo_client.cli.output import print_text

_RING_KEYS = ("port", "address", "host", "zone", "weight", "region", "workers")
"""The settings that the other members need. The nodes themselves check the rest of the file."""


def read_cluster_file(file: Path) -> ClusterConfig:
    """Parse a file as a node does, and print its warnings. Raises InvalidRequest."""
    try:
        with warnings.catch_warnings(record=True, action="always") as caught:
            config = load(file)
    except ConfigError as error:
        raise InvalidRequest(str(error)) from error
    print_text((), [f"warning: {each.message}" for each in caught or ()])
    return config


def _read_nodes(file: Path) -> list[NodeConfig]:
    try:
        root = parse_yaml(read_text(file), str(file), lambda path: path.endswith(".weight")).value
    except OSError as error:
        raise InvalidRequest(f"{file} cannot be read: {error.strerror}") from error
    except InputError as error:
        raise InvalidRequest(str(error)) from error
    if not isinstance(root, dict):
        raise InvalidRequest(f"{file} must be a cluster.yml that lists the new nodes under `nodes`")
    defaults, nodes = _find_section(file, root, "defaults", "node"), []
    for name in _find_section(file, root, "nodes"):
        settings = {**defaults, **_find_section(file, root, "nodes", name)}
        if unknown := settings.keys() - {field.name for field in fields(NodeConfig)}:
            raise InvalidRequest(f"{file}: nodes.{name} has the unknown setting {min(unknown)!r}")
        if "port" not in settings:
            raise InvalidRequest(f"{file}: nodes.{name} needs a port")
        try:
            known = {key: settings[key] for key in _RING_KEYS if key in settings}
            nodes.append(NodeConfig(NodeId(name), **known))
        except ConfigError as error:
            raise InvalidRequest(f"{file}: {error}") from error
    return nodes


def read_region_nodes(file: Path, region: str) -> list[NodeConfig]:
    """Return the file's nodes of a region; all of them if none names one. Raises InvalidRequest."""
    nodes = _read_nodes(file)
    if any(node.region for node in nodes):
        for node in nodes:  # a slip must not leave a node out
            if node.region != region and _simplify(node.region) in ("", _simplify(region)):
                found = f"the region {node.region!r}" if node.region else "no region"
                raise InvalidRequest(
                    f"{file}: nodes.{node.name} has {found}; write `region: {region}`, or remove it"
                )
        nodes = [node for node in nodes if node.region == region]
    if not nodes:
        raise InvalidRequest(f"{file} has no node with `region: {region}`; list them under `nodes`")
    return nodes


def _simplify(region: str) -> str:
    return re.sub("[._-]", "", region.lower())


def _find_section(file: Path, root: Any, *path: str) -> dict[str, Any]:
    section = root
    for key in path:
        section = (section.get(key) or {}) if isinstance(section, dict) else None
    if not isinstance(section, dict):
        raise InvalidRequest(
            f"{file} must be a cluster.yml, in which {'.'.join(path)} is a mapping"
        )
    return section
