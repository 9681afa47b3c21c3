"""The quorum settings that a strong or global table accepts but does not use.

Released programs and configuration files pass them, so they get a warning and no error.
"""

from collections.abc import Mapping
from typing import Any

from dynamo.model.effective_tables import get_settings
from dynamo.model.table_config import TableConfig


class IgnoredSetting(UserWarning):
    """A setting has no effect, such as a strong table's `w` or an unknown Django cache option."""


def describe_ignored(table: TableConfig, given: Mapping[str, Any]) -> str | None:
    """Return a warning if the settings that made this table promise what it does not do."""
    if not (table.is_strong or (table.regions and table.is_global)):
        return None
    # A strong table keeps its old N until the new owners have their copies.
    n = sum(count for _, count in table.regions) or int(given.get("n") or get_settings(table)["n"])
    used = {"r": n // 2 + 1, "w": n // 2 + 1, "sloppy": False}
    ignored = [
        f"{name}={given[name]}" for name in used if given.get(name, used[name]) != used[name]
    ]
    if not ignored:
        return None
    return (
        f"{table.name} always uses a majority of its {n} owners, and no fallback nodes; "
        f"omit {', '.join(ignored)}"
    )


def drop_ignored(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a table that is copied, without those that the copy would ignore."""
    is_global = settings.get("quorum") == "global" and settings.get("regions")
    if not (is_global or settings.get("conflict_rule") == "strong"):
        return dict(settings)
    dropped = ("r", "w", "sloppy") if settings.get("sloppy") else ("r", "w")
    return {name: value for name, value in settings.items() if name not in dropped}
