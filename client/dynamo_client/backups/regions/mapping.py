"""Place a saved table in the regions of the cluster that restores it (design/backups.md#regions).

Invariant: a table that had regions is created only in those, or where the caller maps them.
"""

from collections.abc import Collection, Mapping
from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.model.system_tables import SHARED
from dynamo.ring.ring import Ring
from dynamo_client.backups.regions.survey import find_preferred_region
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.database import Database

SINGLE_REGION_N = 3
"""The replicas of a global table that is left with one region."""

Renames = str | Mapping[str, str] | None
"""New regions by saved region, or as text: `eu=west,us=east`."""


class RegionMap:
    """The regions of a restore's cluster, and their relation to the saved ones."""

    def __init__(
        self, ring: Ring, here: str = "", renames: Mapping[str, str] | None = None
    ) -> None:
        """`here` takes the tables that had no regions."""
        self.holders = ring.holders
        self.region_holders = ring.count_holders() if ring.regions else {}
        self._here, self._renames = here, renames or {}

    def rename(self, saved: Mapping[str, Any]) -> dict[str, int]:
        """Return a saved table's replicas under the new names, even those that do not exist."""
        regions: dict[str, int] = {}
        for old, count in saved.get("regions", ()):
            name = self._renames.get(old, old)
            regions[name] = max(regions.get(name, 0), count)
        if len(regions) == 1 and len(saved["regions"]) > 1 and is_global(saved):
            return dict.fromkeys(regions, min(saved["n"], SINGLE_REGION_N))
        return regions

    def place(self, saved: Mapping[str, Any]) -> dict[str, int]:
        """Return the replicas by region that fit the cluster; none if it has no regions.

        Raises InvalidRequest if the cluster has none of the table's regions.
        """
        holders, wanted = self.region_holders, self.rename(saved) or {self._here: saved["n"]}
        if not holders:
            return {}
        regions = {name: count for name, count in wanted.items() if holders.get(name)}
        if not regions and saved["name"] not in SHARED:
            example = f"{saved['regions'][0][0]}={self._here}" if "regions" in saved else "OLD=NEW"
            raise InvalidRequest(
                f"table {saved['name']} was kept in {', '.join(wanted)}, but this cluster has the "
                f"regions {', '.join(holders)}; say where it may go, as in --map-regions {example}"
            )
        if len(regions) <= 1 and regions != wanted and is_global(saved):
            regions = dict.fromkeys(regions or [self._here], min(saved["n"], SINGLE_REGION_N))
        regions = {name: min(count, holders[name]) for name, count in regions.items()}
        return regions if is_global(saved) else dict.fromkeys(regions, min(regions.values()))

    def require_quorum(self, saved: Mapping[str, Any], away: Collection[str]) -> None:
        """Raise Unavailable if a new table could not be written without the regions `away`."""
        regions = self.place(saved)
        lost = [name for name in regions if name in away]
        missing, total = sum(regions[name] for name in lost), sum(regions.values())
        if lost and (2 if is_global(saved) else 1) * missing >= total:
            problem = (
                f"table {saved['name']} needs the unreachable region {lost[0]}; wait for it, or "
                f"put the table elsewhere with --map-regions {lost[0]}=REGION"
            )
            raise Failure(Code.NOT_SERVING, problem).error()


def build_region_map(db: Database, manifest: Manifest, renames: Renames) -> RegionMap:
    """Check the caller's mapping against a snapshot and the cluster. Raises InvalidRequest."""
    ring, pairs = db.ring(), _parse_renames(renames)
    saved = manifest.regions["names"] if manifest.regions else []
    present = [region.name for region in ring.regions]
    for old, new in pairs.items():
        for name, known, owner in ((old, saved, "backup"), (new, present, "cluster")):
            if name not in known:
                remedy = f"use one of {', '.join(known)}" if known else "omit --map-regions"
                raise InvalidRequest(f"the {owner} has no region {name!r}; {remedy}")
    return RegionMap(ring, find_preferred_region(db), pairs)


def is_global(saved: Mapping[str, Any]) -> bool:
    """Return whether a saved table's quorums were majorities of all its replicas."""
    return bool(saved["conflict_rule"] == "strong" or saved.get("quorum") == "global")


def _parse_renames(renames: Renames) -> dict[str, str]:
    if not isinstance(renames, str):
        return dict(renames or {})
    pairs = [[name.strip() for name in pair.split("=")] for pair in renames.split(",")]
    if any(len(pair) != 2 for pair in pairs) or len({pair[0] for pair in pairs}) < len(pairs):
        raise InvalidRequest(f"--map-regions {renames!r} must be like eu=west,us=east")
    return {pair[0]: pair[1] for pair in pairs}
