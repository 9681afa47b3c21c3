"""Consumers of an embedded store can wait with a timeout, and miss no change."""

import time
from contextlib import nullcontext
from pathlib import Path

import pytest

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
