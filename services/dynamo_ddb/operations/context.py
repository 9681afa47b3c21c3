"""What a handler needs beside its request."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from dynamo.toolkit.process.offload import run_aside
from dynamo_client import Security
from dynamo_ddb.auth.callers import Access, Caller
from dynamo_ddb.auth.sigv4 import find_region
from dynamo_ddb.backups.service import Backups
from dynamo_ddb.errors import DeniedError, ResourceNotFoundException
from dynamo_ddb.names import parse_table_name
from dynamo_ddb.pacing import Pacer
from dynamo_ddb.tables.catalog import Catalog
from dynamo_ddb.tables.statistics import TableCounter
from dynamo_ddb.tables.table import Table

Members = dict[str, Any]
"""A JSON object. A request has passed the check of its shape."""


@dataclass(slots=True, eq=False, repr=False)  # the headers contain credentials
class Context:
    """One attempt at one request."""

    catalog: Catalog
    counter: TableCounter
    security: Security
    backups: Backups
    caller: Caller
    headers: dict[bytes, bytes]
    uses_cache: bool = True
    pacer: Pacer | None = None
    denials: tuple[DeniedError, ...] = ()
    """Those that a handler reports inside its response instead of raising them."""
    tables: dict[str, Table] = field(default_factory=dict)
    """The tables opened so far, so that a request sees one version of each."""

    @property
    def region(self) -> str:
        """The region for which the request is signed, or ""."""
        return find_region(self.headers.get(b"authorization", b""))

    async def compute[*Arguments, T](
        self, function: Callable[[*Arguments], T], *arguments: *Arguments
    ) -> T:
        """Call a function whose time grows with the request; for a paced request, in a thread."""
        if self.pacer is None:
            return function(*arguments)
        return await run_aside(function, *arguments)

    async def open_table(self, reference: str, access: Access) -> Table:
        """Return an active table. The handler must still check the grants for its keys.

        A paced request pauses here, because handlers call this once per action, after parsing it.
        """
        if self.pacer is not None:
            await self.pacer.pause()
        name = parse_table_name(reference)
        self.caller.require_any_key(access, name)
        table = self.tables.get(name) or (self.catalog.recall(name) if self.uses_cache else None)
        table = table or await self.catalog.find(name, cached=self.uses_cache)
        if table is not None:
            self.tables[name] = table
            if table.is_active:
                return table
        raise ResourceNotFoundException("Requested resource not found")

    async def discard_stale_tables(self) -> bool:
        """Return whether another gateway has changed a table that the request used."""
        used, self.tables, self.uses_cache = self.tables, {}, False
        for name, table in used.items():
            current = await self.catalog.find(name)
            if current is None or current.info != table.info:
                return True
        return False


def select(members: Members, names: tuple[str, ...]) -> Members:
    return {name: members[name] for name in names if name in members}
