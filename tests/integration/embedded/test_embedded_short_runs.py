"""A program that opens an embedded store only to write removes what earlier runs left."""

import time

import pytest
from timing.polling import poll

from dynamo.storage.offline import read_store
from dynamo_client.sync import Write, connect
from dynamo_node import Embedded

pytestmark = pytest.mark.integration


def test_a_short_run_deletes_the_expired_values_of_the_last_one(tmp_path):
    def run(value, batches):
        with connect(Embedded(tmp_path)) as db:
            for batch in range(batches):
                writes = [Write(f"{value}/{batch}/{i}", f"<{value}>", ttl="1s") for i in range(100)]
                db.table("session").batch_put(writes)
                db.strong("ledger").batch_put(writes)

    def count_stored(value):
        with read_store(str(tmp_path / "n1")) as store:
            return sum(value in data for _, data in store.records())

    run("first", 1)
    assert count_stored(b"<first>")
    expired_s = time.time() + 1.6  # the TTL and skew_ms_max
    poll(lambda: time.time() > expired_s)
    run("second", 10)
    assert count_stored(b"<first>") == 0
