"""Which tables a process may copy to its own storage (design/backups.md#regions).

Invariant: only those that its region stores, unless an operator names other regions. `Planner`
applies the same selection to every snapshot and log, at the nodes.
"""

from collections.abc import Collection
from contextlib import suppress

from dynamo.errors import InvalidRequest, UnknownTable
from dynamo_client.backups.regions.plan import ALL, RegionFilter, select_regions
from dynamo_client.backups.regions.survey import find_own_region
from dynamo_client.database import Database


class Residency:
    """Allows everything in a cluster without regions."""

    def __init__(self, db: Database, from_regions: RegionFilter = None) -> None:
        self._db, self._wanted = db, from_regions

    @property
    def region(self) -> str:
        """The region of this process; empty without regions."""
        return find_own_region(self._db) if self.list_cluster_regions() else ""

    @property
    def from_regions(self) -> RegionFilter:
        """The filter for snapshots and archivers. It leaves out the other regions on purpose."""
        return self._wanted or ([self.region] if self.region else None)

    def list_cluster_regions(self) -> list[str]:
        return [name for name, _ in self._db.view().ring.slots]

    def check_filter(self) -> None:
        """Raise InvalidRequest if the operator has named a region that the cluster lacks."""
        if known := self.list_cluster_regions():
            select_regions(self._wanted, self.region, known)
        elif self._wanted not in (None, ALL):
            raise InvalidRequest("this cluster has no regions; omit --backup-from-regions")

    def allows(self, regions: Collection[str]) -> bool:
        """Return whether data that is kept in these regions may be copied here."""
        known = self.list_cluster_regions()
        if not (known and regions) or self._wanted == ALL:
            return True
        return not {*regions}.isdisjoint(select_regions(self._wanted, self.region, known))

    async def find_regions(self, table: str) -> list[str]:
        """Return a transactional table's regions; none if it is missing. Raises DynamoError."""
        if self.list_cluster_regions():
            with suppress(UnknownTable):
                return [*(await self._db.transactions.describe_regions(table)).regions]
        return []

    async def allows_table(self, table: str) -> bool:
        return self.allows(await self.find_regions(table))

    def explain(self, table: str, regions: Collection[str]) -> str:
        """Return why data of a table in these regions may not be copied here, or ""."""
        if self.allows(regions):
            return ""
        return (
            f"{table} is kept in {', '.join(regions)}, and this gateway is in {self.region}; use a "
            "gateway there, or allow the copy with --backup-from-regions all"
        )
