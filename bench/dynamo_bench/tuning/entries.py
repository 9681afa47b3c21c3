"""The `cluster.yml` entry that `tune` prints when it has no cluster to ask."""

from collections.abc import Mapping
from math import inf
from pathlib import Path
from typing import Any

import yaml

CONFIG_FILE = Path("cluster.yml")
REPLICATION = ("n", "r", "w", "N", "R", "W", "sloppy", "regions", "quorum")
"""The settings that advice replaces."""
MERGE_HINT = "# Add these to the table's entry, and keep its other settings."


def read_entry(table: str) -> dict[str, Any] | None:
    """Return the table's settings in the working directory's cluster.yml, if it has them."""
    try:
        return {**yaml.safe_load(CONFIG_FILE.read_text(encoding="utf-8"))["tables"][table]}
    except OSError, ValueError, LookupError, TypeError, yaml.YAMLError:
        return None


def format_entry(table: str, chosen: Mapping[str, Any], entry: Mapping[str, Any] | None) -> str:
    """Return `entry` with the chosen settings, or without an entry only those.

    An id or a conflict rule is never invented: pasting one would change the table's identity.
    """
    if entry is None or ("regions" in entry and "regions" not in chosen):
        return f"tables:\n  {MERGE_HINT}\n  {_format_line(table, chosen)}"
    kept = {name: value for name, value in entry.items() if name not in (*REPLICATION, *chosen)}
    first = {"id": kept["id"]} if "id" in kept else {}
    settings = {**first, **chosen, **kept}
    if not chosen.get("sloppy"):
        settings.pop("pr", None)
    elif type(settings.get("pr")) is int:
        settings["pr"] = min(settings["pr"], chosen["r"])
    if settings.get("conflict_rule") == "strong":  # it would ignore them, with a warning
        settings = {k: v for k, v in settings.items() if k not in ("r", "w", "sloppy", "quorum")}
    return f"tables:\n  {_format_line(table, settings)}"


def _format_line(table: str, settings: Mapping[str, Any]) -> str:
    text = yaml.safe_dump(
        {table: {**settings}}, default_flow_style=True, sort_keys=False, width=inf
    )
    return f"{text.strip()[1:-1]}\n"
