"""The blocking client's increments beside the other features of a table."""

from collections.abc import Iterator
from itertools import islice

import pytest

from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX
from dynamo_client import InvalidRequest, ReadCache, ValueTooLarge, sync
from dynamo_node import ThreadedCluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def db() -> Iterator[sync.Database]:
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds, timeout_ms=30_000) as db:
        yield db


def test_cache_and_watch_follow_increments(db: sync.Database) -> None:
    table = db.strong("ledger", cache=ReadCache("1h"))
    table.increment("k")
    changes = iter(table.watch(existing=True))
    assert next(changes).value == 1
    for number in (2, 3):
        assert table.increment("k") == number == table.get("k").value
    assert [each.value for each in islice((it for it in changes if it.value > 1), 2)] == [2, 3]


def test_table_settings_apply(db: sync.Database) -> None:
    db.create_table("small", conflict_rule="strong", codec="json", value_bytes_max=2, ttl="1h")
    table = db.strong("small")
    table.increment("k", 98)
    assert (expiry := table.expires_at("k")) is not None
    with pytest.raises(ValueTooLarge):
        table.increment("k", 2)
    assert (table.increment("k"), table.expires_at("k")) == (99, expiry)


def test_internal_tables_refuse_increments(db: sync.Database) -> None:
    db.transactions.create_table("accounts")
    for name in (CATALOG, ITEMS_PREFIX + "accounts"):
        table = db.strong(name)
        with pytest.raises(InvalidRequest):
            table.increment("k")
        assert not table.get("k")
