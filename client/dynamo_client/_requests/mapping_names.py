"""The table of a mapping that is named like an example table.

Invariant: the choice depends only on the list of tables, and changes no existing table. All
processes of a shared store therefore choose the same name, whatever they write meanwhile.

See design/clients.md#mappings-and-the-django-cache.
"""

from collections.abc import Mapping

from dynamo.errors import InvalidRequest
from dynamo.model.table_config import TableConfig

EXAMPLE_IDS = {"cart": 1, "session": 2, "catalog": 3, "document": 7}
"""The tables of `dynamo.config.builtin` that are not strong."""
ALIASES = {name: f"mapping.{name}" for name in EXAMPLE_IDS}
SHORT_NAMES = {alias: name for name, alias in ALIASES.items()}
SHADOWED_NAMES = {f"table.{name}": name for name in EXAMPLE_IDS}
"""The names by which `drop_table` takes the table whose name a mapping shares."""


def find_strong_name(name: str, tables: Mapping[str, TableConfig]) -> str:
    """Return the name's alias if only that is a strong table, and otherwise the name."""
    alias = ALIASES.get(name)
    if alias is not None and _is_strong(alias, tables) and not _is_strong(name, tables):
        return alias
    return name


def choose_mapping_name(name: str, tables: Mapping[str, TableConfig], *, is_embedded: bool) -> str:
    """Return the name under which a mapping's table exists, or is to be created."""
    table = tables.get(name)
    if is_embedded and table and not table.is_strong and table.id == EXAMPLE_IDS.get(name):
        return ALIASES[name]
    return find_strong_name(name, tables)


def build_ambiguity_error(name: str) -> InvalidRequest:
    """Return the refusal of a table command for a name that a mapping shares."""
    return InvalidRequest(
        f"the mapping {name} is stored as {ALIASES[name]}; use that name, or drop a separate "
        f"table {name} as table.{name}"
    )


def choose_dropped_name(name: str, tables: Mapping[str, TableConfig]) -> str:
    """Return the table that a drop means. Raises InvalidRequest if a mapping shares the name."""
    if find_strong_name(name, tables) != name:
        raise build_ambiguity_error(name)
    short = SHADOWED_NAMES.get(name, name)
    return short if name not in tables and find_strong_name(short, tables) != short else name


def _is_strong(name: str, tables: Mapping[str, TableConfig]) -> bool:
    return name in tables and tables[name].is_strong
