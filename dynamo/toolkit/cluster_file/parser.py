"""Parse `cluster.yml` into a `ClusterConfig`, with line numbers in errors.

Settings and their defaults are defined in `dynamo.config` and `dynamo.limits`.
"""

import warnings
from collections.abc import Iterable
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any, get_args
lazy from difflib import get_close_matches

from dynamo.config import (
    PRESETS,
    STRONG_IS_GLOBAL,
    ClusterConfig,
    ConfigError,
    Limits,
    NodeConfig,
    NodeLimits,
    SecurityConfig,
    Shaping,
    TableConfig,
    Timing,
)
from dynamo.limits import check_choice
from dynamo.model.ignored_settings import IgnoredSetting, describe_ignored
from dynamo.model.pr import check_given_pr
from dynamo.model.table_config import SETTING_NAMES
from dynamo.model.types import NodeId
from dynamo.toolkit.cluster_file.yaml_tree import ConfigFileError, read_tree
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.text import read_text

Section = dict[str, Any]

_NODE_KEYS = [field.name for field in fields(NodeConfig) if field.name != "name"]
_TABLE_KEYS = [name for name in SETTING_NAMES if name != "name"]


def load(file: Path) -> ClusterConfig:
    """Read and parse a file. Raises ConfigError if it is unreadable or invalid."""
    try:
        text = read_text(file)
    except OSError as error:
        raise ConfigError(
            "", f"{file} cannot be read: {error.strerror}; check the path and permissions"
        ) from error
    except InputError as error:
        raise ConfigError("", str(error)) from error
    return parse(text, str(file))


def parse(text: str, file: str = "cluster.yml") -> ClusterConfig:
    """Parse configuration text. Raises ConfigFileError."""
    tree = read_tree(text, file)
    try:
        return _parse_cluster(tree.values)
    except ConfigError as error:
        line = tree.line(error.path)
        raise ConfigFileError(file, line, error.path, error.sentence) from error


def _parse_cluster(root: Section) -> ClusterConfig:
    sections = ("cluster", "defaults", "nodes", "tables", "timing", "limits", "security")
    _reject_unknown("", root, sections)
    cluster = _section(root, "", "cluster", ("name", "id", "partitions", "hash", "founding_limits"))
    if "founding_limits" in cluster:
        cluster["founding_limits"] = _parse_founding_limits(cluster)
    for key in ("name", "id"):
        _require("cluster", cluster, key)
    _require("", root, "nodes")
    defaults = _section(root, "", "defaults", ("node", "table"))
    node_defaults = _section(defaults, "defaults", "node", _NODE_KEYS)
    table_defaults = _read_table_settings("defaults.table", defaults.get("table"))
    return ClusterConfig(
        nodes=tuple(
            _parse_node(name, section, node_defaults)
            for name, section in _named_sections(root, "nodes").items()
        ),
        tables=tuple(
            _parse_table(name, position, section, table_defaults)
            for position, (name, section) in enumerate(_named_sections(root, "tables").items(), 1)
        ),
        limits=Limits(**_section(root, "", "limits", _field_names(Limits))),
        timing=_parse_timing(root),
        security=_parse_nested(root, "", "security", SecurityConfig),
        **cluster,
    )


def _parse_founding_limits(cluster: Section) -> Limits:
    section = _section(cluster, "cluster", "founding_limits", _field_names(Limits))
    try:
        return Limits(**section)
    except ConfigError as error:
        raise ConfigError(f"cluster.founding_{error.path}", error.sentence) from error


def _parse_node(name: str, section: Section, defaults: Section) -> NodeConfig:
    path = f"nodes.{name}"
    _reject_unknown(path, section, _NODE_KEYS)
    own = _section(section, path, "limits", _field_names(NodeLimits))
    shared = _section(defaults, "defaults.node", "limits", _field_names(NodeLimits))
    merged = {**defaults, **section}
    _require(path, merged, "port")
    try:
        merged["limits"] = NodeLimits(**{**shared, **own})
    except ConfigError as error:
        raise ConfigError(f"{path}.{error.path}", error.sentence) from error
    merged["shaping"] = Shaping(
        **_section(defaults, "defaults.node", "shaping", _field_names(Shaping))
        | _section(section, path, "shaping", _field_names(Shaping))
    )
    return NodeConfig(name=NodeId(name), **merged)


def _parse_table(name: str, position: int, section: Section, defaults: Section) -> TableConfig:
    section = _read_table_settings(f"tables.{name}", section)
    table = TableConfig(name=name, **{"id": position, **defaults, **section})
    if table.is_strong and section.get("quorum") == "local":
        raise ConfigError(f"tables.{name}.quorum", STRONG_IS_GLOBAL)
    check_given_pr(table, section)
    if warning := describe_ignored(table, section):
        warnings.warn(warning, IgnoredSetting, stacklevel=1)
    has_quorum = {"r", "w"} & {*defaults, *section}
    if not (has_quorum or table.is_global) and table.r + table.w <= table.n:
        # With another default, a node that lost its disk would disagree on the first epoch.
        raise ConfigError(
            f"tables.{name}",
            f"the default r={table.r} and w={table.w} do not overlap at n={table.n}, so reads may "
            f"miss acknowledged writes; set `r` and `w`, such as {table.n // 2 + 1} for "
            "majorities. If the table exists, copy them from `dynamo table describe`",
        )
    return table


def _read_table_settings(path: str, value: object) -> Section:
    """Accept N, R and W in capitals too, as the manual writes them."""
    section = dict(_mapping(value, path))
    for capital in filter(section.__contains__, "NRW"):
        if capital.lower() in section:
            raise ConfigError(f"{path}.{capital}", f"`{capital.lower()}` is set too; keep one")
        section[capital.lower()] = section.pop(capital)
    _reject_unknown(path, section, _TABLE_KEYS)
    return section


def _parse_timing(root: Section) -> Timing:
    """`timing: wan`, or `timing: {preset: wan, request_timeout_ms: 3000}`; default `lan`."""
    if isinstance(root.get("timing"), str):
        root = {"timing": {"preset": root["timing"]}}
    section = _section(root, "", "timing", ("preset", *_field_names(Timing)))
    preset = section.pop("preset", "lan")
    check_choice("timing.preset", preset, PRESETS)
    base = {name: getattr(PRESETS[preset], name) for name in _field_names(Timing)}
    return Timing(**{**base, **section})


def _parse_nested(outer: Section, path: str, key: str, kind: type[Any]) -> Any:
    """Build the dataclass `kind`, and those of its dataclass fields that have a key, even empty."""
    section = _section(outer, path, key, _field_names(kind))
    inner = f"{path}.{key}" if path else key
    for field in fields(kind):
        for option in get_args(field.type) or (field.type,):
            if field.name in section and isinstance(option, type) and is_dataclass(option):
                section[field.name] = _parse_nested(section, inner, field.name, option)
    return kind(**section)


def _field_names(kind: type[Any]) -> list[str]:
    return [field.name for field in fields(kind)]


def _named_sections(root: Section, key: str) -> dict[str, Section]:
    """The sections under `nodes:` or `tables:` by name."""
    outer = _mapping(root.get(key), key)
    return {name: _mapping(inner, f"{key}.{name}") for name, inner in outer.items()}


def _section(outer: Section, path: str, key: str, known: Iterable[str]) -> Section:
    """Return a copy of the mapping under `key`, empty if absent. Rejects unknown keys."""
    inner = f"{path}.{key}" if path else key
    section = _mapping(outer.get(key), inner)
    _reject_unknown(inner, section, known)
    return dict(section)


def _mapping(value: object, path: str) -> Section:
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise ConfigError(path, f"{value!r} must be a mapping, key: value")
    return value


def _require(path: str, section: Section, key: str) -> None:
    if section.get(key) is None:
        raise ConfigError(path, f"`{key}:` is missing")


def _reject_unknown(path: str, section: Section, known: Iterable[str]) -> None:
    """Raise ConfigError for an unknown key, suggesting the closest match."""
    names = list(known)
    for key in section:
        if key not in names:
            close = get_close_matches(key, names, 1)
            hint = f"did you mean `{close[0]}`?" if close else f"valid keys: {', '.join(names)}"
            inner = f"{path}.{key}" if path else key
            raise ConfigError(inner, f"unknown key; {hint}")
