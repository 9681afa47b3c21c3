"""Closes one table to all other clients while a restore fills it.

See design/backups.md#restores-close-their-tables.
"""

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from dynamo.errors import InvalidRequest
from dynamo.messages.admin.commands import BeginTableRestore, EndTableRestore
from dynamo.messages.snapshot import RESTORE_ACCESS
from dynamo.model.restores import Restore
from dynamo.wire import Link
from dynamo_client.backups.restoring.restore_control import decide, fetch_topology
from dynamo_client.database import Database


async def find_table_restore(db: Database, table: str) -> Restore | None:
    """Return the unfinished restore of a table of the store. Raises DynamoError."""
    restores = (await fetch_topology(db)).schema.restores
    if restores.of_cluster is not None:
        raise InvalidRequest("the whole cluster is being restored; finish that, or use --abort")
    return restores.find(table)


async def close_tables(
    db: Database, tables: tuple[str, ...], snapshot: str, *, is_new: bool
) -> Restore:
    """Close the tables of these names, which need not exist yet. Raises DynamoError."""
    token, now_ms = secrets.token_hex(8), db.time_ms()
    restore = Restore(token, snapshot, now_ms, tables, tables if is_new else ())
    command = BeginTableRestore(tables, token, snapshot, now_ms, is_new)
    await decide(db, command, lambda now: restore in now.open)
    await db._lookup.wait_for_propagation()
    return restore


async def open_tables(db: Database, restore: Restore) -> None:
    """End a table's restore. Raises DynamoError."""
    command = EndTableRestore(restore.tables, restore.token)
    await decide(db, command, lambda now: restore not in now.open)
    await db._lookup.wait_for_propagation()


@asynccontextmanager
async def connect_as_restorer(db: Database, restore: Restore) -> AsyncIterator[Database]:
    """Yield a connection that can use the closed tables. `db` may also serve an application."""
    async with db.clone() as restorer:
        links = restorer._require_router().links
        prepare_link = links.prepare_link

        def prepare_new_link(link: Link) -> None:
            if prepare_link is not None:
                prepare_link(link)
            link.send((RESTORE_ACCESS, restore.token))

        links.prepare_link = prepare_new_link
        for peer in links.peers.values():
            if peer.link is not None:
                peer.link.send((RESTORE_ACCESS, restore.token))
        # The nodes' transaction service lacks the token. The grants that closed the tables suffice.
        restorer.transactions._engines.avoid_nodes()
        yield restorer
