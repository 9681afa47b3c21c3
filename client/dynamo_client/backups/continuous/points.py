"""Marks restore points: a cut of the logs, with the tables and users of that moment."""

from contextlib import suppress

from dynamo.errors import Unavailable
from dynamo.membership.topology import Topology
from dynamo.messages.membership import TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE
from dynamo_client.backups.continuous.completeness import Selection, select_tables
from dynamo_client.backups.continuous.node_logs import Cut, NodeLogs
from dynamo_client.backups.continuous.span_writer import Marked
from dynamo_client.backups.regions.plan import RegionFilter
from dynamo_client.backups.regions.survey import find_own_region
from dynamo_client.backups.repository.spans import Schema
from dynamo_client.backups.snapshots.table_settings import save_tables
from dynamo_client.backups.users import export_users
from dynamo_client.database import Database

ATTEMPTS = 3
"""Cuts per point, while new epochs intervene."""


class PointMarker:
    def __init__(
        self, db: Database, logs: NodeLogs, name: str, from_regions: RegionFilter, has_key: bool
    ) -> None:
        self._db, self._logs, self._name = db, logs, name
        self._from_regions, self._has_key = from_regions, has_key
        self._selection: Selection | None = None
        self._schema = Schema([], None)
        self._epoch = self._base_epoch = -1
        self._policies: set[int] = set()

    def select(self) -> Selection:
        """Return the tables and nodes to archive now. Raises InvalidRequest."""
        view = self._db.view()
        if self._selection is None or self._selection.view is not view:
            here = find_own_region(self._db) if view.ring.regions else ""
            self._selection = select_tables(view, here, self._from_regions)
        return self._selection

    async def mark(self) -> Marked | None:
        """Return a new point, unless epochs keep changing. Raises LeaseLost, DynamoError."""
        for _ in range(ATTEMPTS):
            selection = self.select()
            cut = await self._logs.mark(selection.view, selection.nodes)
            epoch = max((each.epoch for each in cut.positions.values()), default=None)
            if epoch is None:
                return None
            if epoch == selection.view.ring.epoch:
                schema = await self._describe(selection, cut)
                return Marked(cut, selection, schema, self._base_epoch)
            await self._db._require_router().learn(epoch)
        return None

    async def _fetch_base_epoch(self, cut: Cut, epoch: int) -> int:
        """Return an epoch since which the owners have been those of `epoch`."""
        node = next(node for node, found in cut.positions.items() if found.epoch == epoch)
        with suppress(Unavailable):
            response = await self._db.ask(node, TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE)
            return min(epoch, Topology.decoded(response.topology).base_epoch)
        return epoch

    async def _describe(self, selection: Selection, cut: Cut) -> Schema:
        if selection.view.ring.epoch != self._epoch:
            self._base_epoch = await self._fetch_base_epoch(cut, selection.view.ring.epoch)
            tables = await save_tables(self._db, selection.view, selection.skipped)
            self._schema, self._epoch = (
                Schema(tables, self._schema.users),
                selection.view.ring.epoch,
            )
        policies = {each.policy for each in cut.positions.values()}
        if policies != self._policies:
            users = await export_users(self._db, cut.positions, self._name, self._has_key)
            self._schema, self._policies = Schema(self._schema.tables, users), policies
        return self._schema
