"""The transactional tables in a release fixture, with what stopped clients left in them."""

from decimal import Decimal
from pathlib import Path
from typing import Any

from deployment import Deployment

from dynamo.model.keys import table_of_key
from dynamo.strong.stored import read_register
from dynamo.transactions.storage.envelope import decode_envelope
from dynamo_client import sync
from dynamo_client.backups.sources import open_source
from dynamo_client.sync import Action, Field, Index

STATEMENT = "0123456789" * 50_000
"""Too long for a register unless it is compressed."""
LONG_KEY = "k" * 300
"""Stored under its hash."""
ACCOUNTS = {
    "alice": {"branch": "north", "balance": 70},
    "bob": {"branch": "north", "balance": 30},
    "committed": {"branch": "south", "balance": 15},
    "pending": {"branch": "south", "balance": 10},
    "unpublished": {"branch": "west", "balance": 3},
    LONG_KEY: {"branch": "east", "balance": Decimal("-0.5")},
}
"""A client stopped while adding 5 to `committed` and to `pending`: after and before the commit."""
INTENTS = 4
"""Those of the committed and of the pending transaction."""
TRANSFERS = {
    (b"alice", b"1"): {"kind": "payment", "statement": STATEMENT},
    (b"committed", b""): {"kind": "deposit"},
}
BALANCE_CHANGES = {
    b"alice": [(None, 100), (100, 70)],
    b"bob": [(None, 0), (0, 30)],
    b"closed": [(None, 1), (1, None)],
    b"committed": [(None, 10), (10, 15)],
    b"pending": [(None, 10)],
    b"unpublished": [(None, 3)],
    LONG_KEY.encode(): [(None, Decimal("-0.5"))],
}


def write_transactions(db: sync.Database, now_s: int) -> dict[str, Any]:
    """Create and fill the tables; return the log positions that a consumer may have stored."""
    transactions = db.transactions
    by_balance = Index("by-balance", partition="branch", sort=Field("balance", "number"))
    info = transactions.create_table(
        "accounts", indexes=[by_balance], change_log=True, metadata={"owner": "bank"}
    )
    accounts = transactions.table("accounts")
    transfers = transactions.table(transactions.create_table("transfers"))
    for name, balance in (("alice", 100), ("bob", 0), ("closed", 1)):
        accounts.put(name, {"branch": "north", "balance": balance})
    transactions.flush()
    positions = [transactions.log_position(info.log, shard) for shard in range(info.log.shards)]
    for name in ("committed", "pending"):
        accounts.put(name, {"branch": "south", "balance": 10})
    accounts.put(LONG_KEY, ACCOUNTS[LONG_KEY])
    accounts.delete("closed")
    assert pay(db) is not None
    transfers.put("alice", TRANSFERS[b"alice", b"1"], sort_key="1")

    leases = transactions.create_table("leases", expiry=Field("expires", "number"))
    transactions.table(leases).put("minute", {"expires": now_s + 100})
    transactions.table(leases).put("year", {"expires": now_s + 365 * 86_400})
    transactions.table(transactions.create_table("retired", change_log=True)).put("last", 1)
    transactions.flush()
    transactions.drop_table("retired")
    return {"log positions": positions}


def interrupt_clients(deployment: Deployment) -> None:
    """Leave an unfinished index, an unpublished change and intents, until the nodes take over."""
    for point in ("backfill", "unpublished", "pending", "committed"):
        deployment.run(Path(__file__).with_name("interrupted_client.py"), deployment.seeds, point)


def count_intents(snapshot: Path) -> int:
    source = open_source(str(snapshot), None, None)
    ids = {table["id"] for table in source.manifest.tables if table["name"].startswith("tx.")}
    rows = [record for key, record in source.read_records() if table_of_key(key) in ids]
    payloads = filter(None, (read_register(record).payload for record in rows))
    return sum(decode_envelope(payload).intent is not None for payload in payloads)


def pay(db: sync.Database) -> object:
    """Move 30 from alice to bob, always with the same token."""
    accounts = db.transactions.table("accounts")
    actions = [
        Action(accounts, "alice", lambda old: {**old, "balance": old["balance"] - 30}),
        Action(accounts, "bob", lambda old: {**old, "balance": old["balance"] + 30}),
    ]
    return db.transactions.write(actions, token="payment")


def check_transactions(db: sync.Database) -> None:
    """Check the items and the indexes; finishes what the stopped clients left."""
    transactions = db.transactions
    accounts, transfers = transactions.table("accounts"), transactions.table("transfers")
    assert {each.key.decode(): each.value for each in accounts.scan()} == ACCOUNTS
    assert {(each.key, each.sort_key): each.value for each in transfers.scan()} == TRANSFERS
    for branch, keys in (("north", [b"bob", b"alice"]), ("south", [b"pending", b"committed"])):
        assert [each.key for each in accounts.query_index("by-balance", branch)] == keys
    assert [each.key for each in accounts.query_index("by-balance", "south", gt=10)] == keys[1:]
    assert transactions.describe_table("accounts").spec.metadata == {"owner": "bank"}
    assert "retired" not in transactions.list_tables()

    for table in ("accounts", "transfers", "leases"):
        transactions.sweep(table)
    assert [each.key for each in transfers.query_index("by-kind", "deposit")] == [b"committed"]
    assert [each.key for each in transactions.table("leases").scan()] == [b"year"]


def read_balance_changes(db: sync.Database, positions: list[int] | None = None) -> dict[bytes, Any]:
    """Return the (old, new) balances in the log of `accounts`, by key."""
    log, changes = db.transactions.describe_table("accounts").log, {}
    for shard in range(log.shards):
        after = positions[shard] if positions else None
        for change in db.transactions.read_log(log, shard, after=after).records:
            balances = tuple(value and value["balance"] for value in (change.old, change.new))
            changes.setdefault(change.key, []).append(balances)
    return changes
