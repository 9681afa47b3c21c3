"""A cluster that returned to copies of its directories, and then took hedged writes."""

import os
import signal
from typing import Any

from deployment import Deployment
from outage_sample import PLAIN_TABLES

from dynamo_client import sync, sync_backups
from dynamo_client.sync import Index

KEPT, LOST, NEW = "kept", "lost", "new"
"""The keys written before the copy, between the copy and the rewind, and after the rewind."""
RESTORED = "restored"
"""A copy of the strong table, which has a later rewind of its own."""
HEDGED = "hedged"
"""An item whose last value is its key. Its earlier puts were hedged."""


def create_accounts(db: sync.Database) -> None:
    by_branch = Index("by-branch", partition="branch")
    db.transactions.create_table("accounts", indexes=[by_branch], change_log=True)


def write_stage(db: sync.Database, key: str) -> dict[str, Any]:
    """Write `key` to each table, and return what an application may have stored meanwhile."""
    ledger, changes = db.strong("ledger"), db.table("cart").watch()
    changes.begin()
    for table in PLAIN_TABLES:
        db.table(table).put(key, key, w=3)
    db.transactions.table("accounts").put(key, {"branch": "north", "balance": 1})
    db.transactions.flush()
    with ledger.lock("lock", ttl="1m") as lock:
        return {
            "cursor": changes.cursor.hex(),
            "token": lock.token,
            "version": ledger.put(key, key),
        }


def restore_ledger(deployment: Deployment, db: sync.Database) -> None:
    sync_backups.snapshot(db, snapshot := deployment.directory / "snapshot")
    sync_backups.restore_table(db, snapshot, "ledger", as_table=RESTORED)


def read_versions(db: sync.Database) -> dict[str, list[int]]:
    """The version of an item that was last written before a rewind derives from that rewind."""
    tables = map(db.strong, ("ledger", RESTORED))
    return {table.name: [table.get(key).version for key in (KEPT, NEW)] for table in tables}


def write_hedged(deployment: Deployment) -> None:
    """Freeze each node during a put, so that the coordinator applies its copy after the hedge."""
    for table in PLAIN_TABLES:
        hedges = 0
        for node in [*deployment.nodes] * 3:
            with deployment.connect() as db:  # A client avoids a node that it has found slow.
                items, hedging = db.table(table), db._database._router.calls.hedging
                context, pid = items.get(HEDGED, r=3).context, deployment.find_pid(node)
                hedges -= hedging.hedges
                os.kill(pid, signal.SIGSTOP)
                try:
                    context = items.put(HEDGED, node, context)
                finally:
                    os.kill(pid, signal.SIGCONT)
                hedges += hedging.hedges
                items.put(HEDGED, HEDGED, context, w=3)
        assert hedges, f"no put to {table} was hedged; record again"
