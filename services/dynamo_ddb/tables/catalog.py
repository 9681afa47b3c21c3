"""Finds, lists and changes the DynamoDB tables in the store's catalog."""

import asyncio
from collections.abc import Callable

from dynamo.protocol import V_BOOKMARKS
from dynamo.transactions.dynamodb.definition import TableDefinition, is_definition, load_definition
from dynamo_client import Database, TableInfo, TableSpec, UnknownTable
from dynamo_ddb.errors import ResourceInUseException, ResourceNotFoundException
from dynamo_ddb.memory import MemoryBudget
from dynamo_ddb.tables.encryption import Encryption
from dynamo_ddb.tables.replicas import ReplicaOptions, Replicas
from dynamo_ddb.tables.resume_keys import ResumeKeys
from dynamo_ddb.tables.table import Table
from dynamo_ddb.tables.throughput import build_limits

CACHED_TABLES_MAX = 1024
"""Prepared tables. The oldest is dropped."""
PROTOCOL_TIMEOUT_MS = 1000
"""How long a page waits for a silent node's protocol version. Any other node's is as good."""


class Catalog:
    """Transactional tables that native clients created are not visible."""

    def __init__(self, database: Database, options: ReplicaOptions | None = None) -> None:
        self.transactions = database.transactions
        self._options = options or ReplicaOptions()
        self.replicas = Replicas(database, self._options)
        self.encryption = Encryption(database)
        self.read_memory = MemoryBudget()
        """For requests that read many items."""
        self.resume_keys = ResumeKeys()
        self._tables: dict[str, Table] = {}
        self._database = database
        self._protocol = 0

    async def allows_cursors(self) -> bool:
        """Return whether every gateway can resume a page that ends at no item's key.

        Until the upgrade is finalized, the next request may reach a gateway of the last release.
        """
        if self._protocol < V_BOOKMARKS:
            self._protocol = await self._database.active_protocol(timeout_ms=PROTOCOL_TIMEOUT_MS)
        return self._protocol >= V_BOOKMARKS

    def recall(self, name: str) -> Table | None:
        """Return what `find` would with `cached`, if that takes no request and has not changed."""
        table = self._tables.get(name)
        return table if table and table.info is self.transactions._recall_table(name) else None

    async def find(self, name: str, *, cached: bool = False) -> Table | None:
        """Return the table, in any state. With `cached` it may be a second old."""
        try:
            info = await self.transactions.describe_table(name, cached=cached)
        except UnknownTable:
            self._tables.pop(name, None)
            return None
        table = self._tables.get(name)
        if table is None or (table.info is not info and table.info != info):
            if not is_definition(info.spec.metadata):
                return None
            if table is None and len(self._tables) >= CACHED_TABLES_MAX:
                del self._tables[next(iter(self._tables))]
            former, table = table, Table(info, self.transactions)
            table.allows_stale_reads = self._options.allows_stale_reads
            kept = former.limits if former is not None and former.info.id == info.id else {}
            table.limits = build_limits(table.name, table.definition, self.replicas.region, kept)
            self._tables[name] = table
        table.info = info  # Equal, but identity is quicker to test next time.
        return table

    async def require(self, name: str) -> Table:
        """Return the current table. Raises ResourceNotFoundException."""
        table = await self.find(name)
        if table is None:
            raise build_not_found(name)
        return table

    async def list_names(self, after: str, limit: int) -> list[str]:
        """Return the first `limit` names that sort after `after`."""
        remaining = [name for name in await self.transactions.list_tables() if name > after]
        names: list[str] = []
        while remaining and (wanted := limit - len(names)):
            batch, remaining = remaining[:wanted], remaining[wanted:]
            tables = await asyncio.gather(*(self.find(name) for name in batch))
            names += [table.name for table in tables if table is not None]
        return names

    async def change(
        self,
        name: str,
        change: Callable[[TableDefinition], TableDefinition],
        *,
        in_transition: bool = False,
    ) -> TableInfo:
        """Replace a definition atomically; backfills continue in the background.

        Raises ResourceInUseException for a table in a transition, unless `in_transition` is true.
        """
        id = (await self.require(name)).info.id

        def change_spec(spec: TableSpec) -> TableSpec:
            if not is_definition(spec.metadata):
                raise build_not_found(name)
            definition = load_definition(spec.metadata)
            if (transition := definition.find_transition(id)) and not in_transition:
                raise ResourceInUseException(f"Table is {transition.status}: {name}")
            return change(definition).to_spec()

        try:
            return await self.transactions.alter_table(name, change_spec, wait=False)
        except UnknownTable:
            raise build_not_found(name) from None


def build_not_found(name: str) -> ResourceNotFoundException:
    """Return the error of table operations; that of item operations has no name."""
    return ResourceNotFoundException(f"Requested resource not found: Table: {name} not found")
