"""The part of a manifest that says what a snapshot of a cluster with regions lacks.

- `skipped` lists the tables that were left out, each with a reason. The reason is `unreachable`,
  `elsewhere` (not stored in the client's region) or `excluded` (by `--from-regions`).
  `backup list --max-age` fails if an `unreachable` or `elsewhere` table is in no recent backup.
- `watermarks` says how current the backup is if a region could not be read. It has a time for each
  such region and each local table. The backup includes the writes that the region made before that
  time, and may lack later ones. The time is a Unix time in ms, or 0 if it is unknown.
- `departed` lists any skipped tables that were moved out of the backup's regions.
"""

from collections import defaultdict
from collections.abc import Collection
from datetime import UTC, datetime
from typing import Literal, NotRequired, TypedDict

from dynamo.model.system_tables import is_auxiliary

Reason = Literal["unreachable", "elsewhere", "excluded"]
"""Too few of a table's replicas were readable; it is not stored in the client's region; or it is
not stored in the regions that the caller named."""

_EXPLANATIONS: dict[Reason, str] = {
    "unreachable": "a region was unreachable",
    "elsewhere": "stored only in other regions; back up there too, or add --from-regions all",
    "excluded": "outside --from-regions",
}


class Scope(TypedDict):
    """`Manifest.regions`."""

    names: list[str]
    """The cluster's regions."""
    skipped: dict[str, Reason]
    """The tables that are left out."""
    watermarks: dict[str, dict[str, int]]
    """By local table and unreadable region: the Unix time in ms before which that region's writes
    are included; 0 if unknown."""
    departed: NotRequired[list[str]]
    """The skipped tables that have been moved out of the backup's regions."""


def narrow_scope(scope: Scope | None, tables: Collection[str]) -> Scope | None:
    """Return what a scope says about some tables."""
    return scope and Scope(
        names=scope["names"],
        skipped={name: each for name, each in scope["skipped"].items() if name in tables},
        watermarks={name: each for name, each in scope["watermarks"].items() if name in tables},
    )


def describe_gaps(scope: Scope | None, *, with_excluded: bool = False) -> list[str]:
    """Return a sentence for each group of tables that is left out or incomplete."""
    groups = defaultdict[str, list[str]](list)
    for table, reason in scope["skipped"].items() if scope else ():
        if not is_auxiliary(table) and (with_excluded or reason != "excluded"):
            groups[f"left out ({_EXPLANATIONS[reason]})"].append(table)
    for table, watermarks in scope["watermarks"].items() if scope else ():
        for region, at_ms in watermarks.items():
            time = datetime.fromtimestamp(at_ms // 1000, UTC).isoformat()
            since = f"from {time} on" if at_ms else "at any time"
            groups[f"may lack what was written in {region} {since}"].append(table)
    return [f"{', '.join(tables)}: {gap}" for gap, tables in groups.items()]
