"""A cluster that lost a disk, and so rewound its tables with N=1, and then revoked access."""

from typing import Any

from deployment import Deployment, wait_until
from describe_output import run_dynamo
from rewound_sample import create_accounts

from dynamo_client import sync

KEYS = [f"k{number}" for number in range(24)]
SPARED, REWOUND = "ledger", "fragile"
"""Strong tables. Of the transactional ones, `accounts` is spared and `drafts` is rewound."""


def create_tables(deployment: Deployment, db: sync.Database) -> None:
    create_accounts(db)
    db.create_table(REWOUND, conflict_rule="strong", n=1)
    db.transactions.create_table("drafts", change_log=True)
    status, output = run_dynamo(deployment, "table alter drafts n=1 --wait")
    assert status == 0, output


def write_items(db: sync.Database) -> dict[str, str]:
    """Return the cursor of each strong table from before its writes."""
    cursors = {}
    for table in map(db.strong, (SPARED, REWOUND)):
        changes = table.watch()
        changes.begin()
        cursors[table.name] = changes.cursor.hex()
        for key in KEYS:
            table.put(key, key)
    for table in map(db.transactions.table, ("accounts", "drafts")):
        for key in KEYS:
            table.put(key, {"branch": "north", "balance": 1})
    db.transactions.flush()
    return cursors


def read_tables(db: sync.Database) -> dict[str, Any]:
    """Return what a repeated or forgotten rewind would change."""
    found: dict[str, Any] = {}
    for table in map(db.strong, (SPARED, REWOUND)):
        found[table.name] = {each.key.decode(): each.version for each in table.scan()}
    for name in "accounts", "drafts":
        info, keys = db.transactions.describe_table(name), db.transactions.table(name).scan()
        ends = [db.transactions.log_position(info.log, shard) for shard in range(info.log.shards)]
        found[name] = [info.generation, ends, sorted(each.key.decode() for each in keys)]
    return found


def wait_for_reset(db: sync.Database, generation: int) -> None:
    def is_reset() -> bool:
        return db.transactions.describe_table("drafts").generation > generation

    wait_until(is_reset, "the nodes have reset `drafts`")


def grant_access(db: sync.Database) -> None:
    db.security.create_role("shop")
    for table in "cart", "ledger":
        db.security.grant("shop", "read", table)
    for user in "alice", "dropped":
        db.security.create_user(user, roles=["shop"])


def revoke_access(db: sync.Database) -> None:
    db.security.revoke("shop", "read", "ledger")
    db.security.drop_user("dropped")
