"""Recognizes the effect of a table command whose verdict was lost or came too late.

The cluster refuses the repeat of a command that it has decided. The sender must not report that
refusal as a conflict.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple

from dynamo.limits import ConfigError
from dynamo.model.effective_tables import get_settings
from dynamo.model.table_config import TableConfig, parse_regions

_REPLICATION = ("id", "n", "r", "w", "sloppy", "regions", "quorum")
"""One epoch can change these fields of many tables."""


class KnownTables(NamedTuple):
    """The tables of one epoch, as the sender of a command knows them."""

    epoch: int
    tables: Collection[TableConfig]

    def find(self, name: str) -> TableConfig | None:
        """Return the table with this name, if there is one."""
        return next((table for table in self.tables if table.name == name), None)


def has_taken_effect(
    action: str, options: Mapping[str, Any], table: TableConfig | None, *, refusal: str
) -> bool:
    """Return whether `table`, which now has the command's name, is as the command would leave it.

    `action` is `create`, `alter` or `drop`; the options of a drop may have the table's `id`.
    `refusal` is the reason for which the latest repeat was refused, or empty.
    """
    if action == "drop":
        if table is None:  # Without an id, the sender may not have heard of the table yet.
            return bool(options.get("id") or refusal)
        return options.get("id", 0) not in (0, table.id)
    if table is None:
        return False
    if action == "alter" and table.is_settling:  # it shows a mix of old and new settings
        return "already has these settings" in refusal
    actual = {**get_settings(table), "quorum": "global" if table.is_global else "local"}
    wanted = {name: value for name, value in options.items() if name != "former_ttls"}
    if action == "create":
        wanted.setdefault("conflict_rule", TableConfig.conflict_rule)
    if regions := wanted.pop("regions", None):
        try:
            if dict(parse_regions("regions", regions)) != dict(table.regions):
                return False
        except ConfigError:
            return False
        wanted.pop("n", None)  # derived from the regions
    ignored = ("r", "w", "sloppy") if table.is_global else ()
    return all(actual.get(name) == value for name, value in wanted.items() if name not in ignored)


def may_have_been_overridden(name: str, before: KnownTables, after: KnownTables) -> bool:
    """Return whether the epochs between two views can hide a change of a table and a later one.

    Tables have no versions, and the second change may have restored the first view's settings. So
    this counts the epochs, less one for each other table that was created, dropped or altered.
    """
    epochs = after.epoch - before.epoch
    if epochs < 2:
        return False
    old, new = _outline(before), _outline(after)
    return epochs - sum(old.get(each) != new.get(each) for each in {*old, *new} - {name}) >= 2


def _outline(known: KnownTables) -> dict[str, list[object]]:
    return {
        table.name: [value for key, value in get_settings(table).items() if key not in _REPLICATION]
        for table in known.tables
    }
