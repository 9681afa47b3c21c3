"""Find the older backups that have what the loss of a region has kept out of the newest."""

from collections.abc import Sequence

from dynamo.model.system_tables import is_auxiliary
from dynamo_client.backups.repository.layout import Backup


def find_last_copies(intact: Sequence[Backup], *, by_id: bool = False) -> dict[str, Backup]:
    """Return the last backup of each table that the newest has left out, or that lost a region.

    `intact` are one cluster's, oldest first. With `by_id`, a new table of the same name does not
    count as the old one. A table that was moved away has none: it must not stay here for ever.
    """
    scope = intact[-1].snapshot.regions if intact else None
    if scope is None:
        return {}
    # A backup from before `region init` names no region. Its tables were in the first one.
    first = next(each.snapshot.regions["names"][:1] for each in intact if each.snapshot.regions)
    seen: set[tuple[str, int]] = set()
    copies: dict[str, Backup] = {}
    for backup in reversed(intact):
        for table in backup.snapshot.tables:
            name, identity = table["name"], (table["name"], table["id"] if by_id else 0)
            regions = {*(dict(table.get("regions", ())) or first)}
            is_skipped = name in scope["skipped"] and name not in scope.get("departed", ())
            is_lost = is_skipped or not regions.issubset(scope["names"])
            if is_lost and identity not in seen and not is_auxiliary(name):
                copies.setdefault(name, backup)
            seen.add(identity)
    return copies


def find_later_writes(intact: Sequence[Backup]) -> list[Backup]:
    """Return, for each watermark of the newest backup, the last one that read that region later."""
    scope, found = intact[-1].snapshot.regions if intact else None, {}
    for table, watermarks in scope["watermarks"].items() if scope else ():
        for region, at_ms in watermarks.items():
            later = (each for each in reversed(intact) if each.taken.timestamp() * 1000 > at_ms)
            if last := next((each for each in later if _has_read(each, table, region)), None):
                found[last.id] = last
    return list(found.values())


def _has_read(backup: Backup, table: str, region: str) -> bool:
    scope = backup.snapshot.regions
    return scope is None or not (
        table in scope["skipped"] or region in scope["watermarks"].get(table, {})
    )
