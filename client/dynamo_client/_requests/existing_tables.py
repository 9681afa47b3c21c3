"""Compares an existing table with the settings given to `create_table(exist_ok=True)`.

A setting that the call omits may have any value, so that an operator can tune a table, and a newer
version of the program can add an index, without stopping this one from starting.
"""

from typing import Any

from dynamo.codecs.values import MSGPACK, decode_value, encode_value
from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError
from dynamo.model.effective_tables import get_effective_settings
from dynamo.model.table_config import TableConfig, parse_regions
from dynamo.transactions.errors import SettingsDiffer
from dynamo.transactions.schema import TableSpec
from dynamo.util.durations import duration_ms
from dynamo_client._requests.admin import format_options

Comparison = dict[str, tuple[Any, Any]]
"""The actual and the wanted value of each setting."""


def compare_settings(table: TableConfig, given: dict[str, Any]) -> Comparison:
    """Compare a plain table. Raises InvalidRequest for an unknown or malformed setting."""
    actual = {**get_effective_settings(table), "quorum": "global" if table.is_global else "local"}
    del actual["name"], actual["id"]
    wanted = {"conflict_rule": TableConfig.conflict_rule, **format_options(given)}
    if unknown := sorted(wanted.keys() - actual.keys()):
        raise InvalidRequest(f"unknown table option {unknown[0]}; use one of {', '.join(actual)}")
    try:
        if wanted.get("ttl") is not None and duration_ms(wanted["ttl"]) == table.ttl_ms:
            del wanted["ttl"]
        if regions := wanted.pop("regions", None):
            wanted["regions"] = parse_regions("regions", regions)
            wanted.pop("n", None)  # derived from the regions
    except (ConfigError, ValueError) as error:
        raise InvalidRequest(f"invalid settings for {table.name}: {error}") from None
    ignored = ("r", "w", "sloppy") if table.is_global else ()
    return {name: (actual[name], value) for name, value in wanted.items() if name not in ignored}


def compare_specs(actual: TableSpec, wanted: TableSpec) -> Comparison:
    """Compare the normalized specs of a transactional table."""
    indexes = {index.name: index for index in actual.indexes}
    compared: Comparison = {
        f"index {index.name}": (indexes.get(index.name), index) for index in wanted.indexes
    }
    if wanted.change_log:
        compared["change_log"] = actual.change_log, True
    if wanted.expiry is not None:
        compared["expiry"] = actual.expiry, wanted.expiry
    if wanted.metadata is not None:
        compared["metadata"] = _as_stored(actual.metadata), _as_stored(wanted.metadata)
    return compared


def require_same(table: str, compared: Comparison) -> None:
    """Raise SettingsDiffer if any setting differs."""
    if differences := {name: pair for name, pair in compared.items() if pair[0] != pair[1]}:
        raise SettingsDiffer(table, differences)


def _as_stored(value: Any) -> Any:
    return decode_value(MSGPACK, encode_value(MSGPACK, value))
