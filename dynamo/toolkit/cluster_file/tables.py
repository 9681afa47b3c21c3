"""Compare the tables of cluster.yml with a cluster's, and name the command for each difference."""

import shlex
from collections.abc import Iterable, Iterator, Mapping

import msgspec

from dynamo.config import TableConfig, format_regions
from dynamo.model.effective_tables import get_effective_settings
from dynamo.util.durations import duration_ms

Settings = dict[str, str]
"""Values by field, as a command takes them."""


def list_table_edits(
    last: Mapping[str, Settings], new: Mapping[str, Settings], actual: Iterable[TableConfig]
) -> Iterator[tuple[str, str]]:
    """Yield each table with an edit since `last` that the cluster lacks, and the procedure."""
    tables = describe_tables(actual)
    for name, settings in new.items():
        edits = find_edits(last.get(name, {}), settings, tables.get(name, {}))
        if edits and name not in tables:
            command = f"dynamo table create {name} {_format_fields(settings, omit='null')}"
            yield name, f"tables.{name}: run `{command}`"
        elif "conflict_rule" in edits:
            yield name, f"tables.{name}.conflict_rule: create another table and copy the data"
        elif edits:
            paths = ", ".join(f"tables.{name}.{field}" for field in edits)
            if edits.keys() & {"n", "regions"}:  # otherwise R and W would follow N
                edits |= {letter: settings[letter] for letter in "rw" if letter in settings}
            yield name, f"{paths}: run `dynamo table alter {name} {_format_fields(edits)} --wait`"


def find_edits(last: Settings, new: Settings, actual: Settings) -> Settings:
    """An empty value leaves the choice to the cluster."""
    return {
        field: value
        for field, value in new.items()
        if value and not any(_is_equal(field, value, at.get(field, "")) for at in (last, actual))
    }


def _is_equal(field: str, one: str, other: str) -> bool:
    if field == "ttl" and not {one, other} & {"", "null"}:
        return duration_ms(one) == duration_ms(other)
    return one == other


def describe_tables(tables: Iterable[TableConfig]) -> dict[str, Settings]:
    """Return the settings by the table's name."""
    return {table.name: _describe_table(table) for table in tables}


def _describe_table(table: TableConfig) -> Settings:
    """Omit what the table ignores, and its id, which by default is its position in the file."""
    omitted = {"name", "id"}
    if table.is_global:
        omitted |= {"r", "w", "sloppy"}
    if table.is_strong:
        omitted.add("quorum")
    if table.effective_pr is None:  # A file without it accepts the default of any release.
        omitted.add("pr")
    values = get_effective_settings(table) | {"regions": format_regions(table.regions)}
    return {
        field: value if isinstance(value, str) else msgspec.json.encode(value).decode()
        for field, value in values.items()
        if field not in omitted
    }


def _format_fields(settings: Settings, omit: str = "") -> str:
    derived = "n" if settings.get("regions") else ""
    return shlex.join(
        f"{field}={value}"
        for field, value in settings.items()
        if value not in ("", omit) and field != derived
    )
