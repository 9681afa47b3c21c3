"""The items in a release fixture: how they are written and what they must read back as."""

from dynamo_client import JSON, RAW, sync

CHECKPOINTED, LOGGED = "checkpointed", "logged"
"""The sample is stored under both keys: once before a clean restart, once only in the log."""
VALUES = {
    b"nested": {"text": "Grüße", "list": [1, -2.5, None, True], "bytes": b"\x00\xff"},
    b"large": "0123456789" * 2000,
    b"\xff\x00": 2**63,
}
HINTED_KEYS = [f"hinted-{number}" for number in range(12)]
EXPORTED_TABLES = ("cart", "session", "ledger")


def write_sample(db: sync.Database, key: str) -> None:
    """Write values, tombstones and TTLs to every table kind."""
    for table in (db.table("cart"), db.table("session"), db.strong("ledger")):
        for sort_key, value in VALUES.items():
            table.put(key, value, sort_key=sort_key)
        table.put(key, "deleted", sort_key="deleted")
        table.delete(key, sort_key="deleted")
        table.put(f"{key}/ttl", 1, sort_key="minute", ttl="1m")
        table.put(f"{key}/ttl", 2, sort_key="month", ttl="30d")
        table.put(f"{key}/ttl", 3, sort_key="touched", ttl="1m")
        table.touch(f"{key}/ttl", sort_key="touched", ttl="90d")
        table.put(f"{key}/twice", "first")
        table.put(f"{key}/twice", "second")
    db.table("session", codec=JSON).put(f"{key}/json", {"a": [1]})
    db.table("session", codec=RAW).put(f"{key}/raw", b"\xc1\xff")
    db.table("monthly").put(key, "table TTL")

    documents = db.table("document")
    documents.counter(f"{key}/ttl", ttl="30d").add(7)
    page = documents.map(key)
    page.counter("visits").add(5)
    page.counter("visits").add(-2)
    page.set("tags").add("kept")
    page.set("tags").add("removed")
    page.set("tags").remove("removed")
    page.register("title").put("Hello")
    page.maximum("high").put(9)
    page.minimum("low").put(-9)
    page.map("author").flag("public").enable()


def check_values(db: sync.Database, key: str, table_prefix: str = "") -> None:
    """Check the items of EXPORTED_TABLES that have no TTL."""
    cart, session = db.table(f"{table_prefix}cart"), db.table(f"{table_prefix}session")
    ledger = db.strong(f"{table_prefix}ledger")
    for table in (cart, session, ledger):
        assert {entry.sort_key: entry.value for entry in table.query(key)} == VALUES
    assert sorted(cart.get(f"{key}/twice").values) == ["first", "second"]
    assert session.get(f"{key}/twice").value == "second"
    assert ledger.get(f"{key}/twice").value == "second"
    assert db.table(session.name, codec=JSON).get(f"{key}/json").value == {"a": [1]}
    assert db.table(session.name, codec=RAW).get(f"{key}/raw").value == b"\xc1\xff"


def check_sample(db: sync.Database, key: str, *, month_passed: bool) -> None:
    """Check the whole sample, between one minute and 90 days after it was written."""
    check_values(db, key)
    assert db.table("document").map(key).get() == {
        "visits": 3,
        "tags": {"kept"},
        "title": "Hello",
        "high": 9,
        "low": -9,
        "author": {"public": True},
    }
    alive = {b"touched": 3} if month_passed else {b"touched": 3, b"month": 2}
    for table in (db.table("cart"), db.table("session"), db.strong("ledger")):
        assert {entry.sort_key: entry.value for entry in table.query(f"{key}/ttl")} == alive
    assert db.table("monthly").get(key).values == ([] if month_passed else ["table TTL"])
    assert db.table("document").counter(f"{key}/ttl").get() == (0 if month_passed else 7)
