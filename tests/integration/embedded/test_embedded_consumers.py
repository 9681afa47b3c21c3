"""Consumers of an embedded store can wait with a timeout, and miss no change."""

import os
import time
from contextlib import nullcontext
from pathlib import Path

import pytest
from processes.cluster_process import ClusterProcess

from dynamo_client import InvalidRequest, sync
from dynamo_node import Embedded

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_group", [False, True])
def test_short_polls_deliver_every_change(is_group: bool, tmp_path: Path) -> None:
    with sync.connect(Embedded(tmp_path)) as db:
        db.create_table("jobs", conflict_rule="strong")
        db.transactions.create_table("orders", change_log=True)
        for table in db.table("session"), db.strong("jobs"), db.transactions.table("orders"):
            opened = (
                table.group("g", db.strong("ledger")) if is_group else nullcontext(table.watch())
            )
            with opened as changes:
                assert changes.poll(5) is None
                table.put("a", 1)
                if not is_group:
                    assert table.watch(changes.cursor).poll(20_000).key == b"a"
                deadline_s = time.monotonic() + 20
                while (change := changes.poll(0)) is None:
                    assert time.monotonic() < deadline_s
                assert (change.key, changes.poll(5)) == (b"a", None)
                table.put("b", 2)
                assert next(changes).key == b"b"
                for wrong in -1, None, float("nan"):
                    with pytest.raises(InvalidRequest, match="timeout_ms"):
                        changes.poll(wrong)


@pytest.mark.integration
async def test_groups_continue_after_other_writes_and_growth(tmp_path: Path) -> None:
    cluster = ClusterProcess(tmp_path / "data", 3, "--grow", "--no-restart")
    keys = [b"%d" % number for number in range(40)]

    def list_tables(db: sync.Database) -> list:
        return [db.strong("jobs"), db.table("session"), db.transactions.table("orders")]

    with sync.connect(Embedded(cluster.data)) as db:
        db.create_table("jobs", conflict_rule="strong")
        db.transactions.create_table("orders", change_log=True)
        for table in list_tables(db):
            with table.group("g", db.strong("ledger")):
                table.batch_put([(key, os.urandom(20_000)) for key in keys])
    with sync.connect(Embedded(cluster.data)) as db:
        for _ in range(20):
            db.strong("ledger").put("other", os.urandom(50_000))
    async with cluster:
        with sync.connect(cluster.seeds) as db:
            for table in list_tables(db):
                table.batch_put([(key, b"new") for key in keys[:10]])
                missing = {(key, True) for key in keys[:10]}
                missing |= {(key, False) for key in keys[10 if table.name == "session" else 0 :]}
                with table.group("g", db.strong("ledger")) as changes:
                    while missing and (change := changes.poll(20_000)) is not None:
                        missing.discard((change.key, change.value == b"new"))
                assert not missing
