"""Pages of index rows leave tombstones out, and jump over known runs of them."""

from dataclasses import replace
from random import Random
from typing import Any

import pytest
from clusters.disk_cluster import CART, DiskCluster, small
from clusters.shelf import Shelf

from dynamo.model import tombstone_runs
from dynamo.replica import range_reader
from dynamo.storage.engine import LogEngine


def open_shelf(table: str = "tx-index.jobs") -> Shelf:
    config = small(3)
    tables = tuple(
        replace(each, name=table, conflict_rule="lww", sloppy=False) if each.id == CART else each
        for each in config.tables
    )
    return Shelf(DiskCluster(config=replace(config, tables=tables)))


@pytest.mark.slow
@pytest.mark.parametrize(("table", "reverse"), [("tx-log", False), ("tx-index.jobs", True)])
def test_the_head_of_a_queue_costs_the_same_after_many_deletes(
    table: str, reverse: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    shelf, scanned, scan = open_shelf(table), [], LogEngine.scan
    *done, head = sorted((b"%03d" % number for number in range(300)), reverse=reverse)
    shelf.put("n1", head, b"open")
    for name in done:
        shelf.put("n1", name, None, shelf.put("n1", name, b"open"))
    assert shelf.names("n1", shelf.walk(reverse=reverse)) == [head]

    def count(*arguments: Any, **options: Any) -> Any:
        rows = scan(*arguments, **options)
        scanned.extend(rows)
        return rows

    monkeypatch.setattr(LogEngine, "scan", count)
    assert len(shelf.page("n1", shelf.walk(reverse=reverse), limit=1).items) == 1
    assert 0 < len(scanned) <= 4 * range_reader.ROWS_AT_ONCE


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_pages_equal_the_live_rows(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(range_reader, "ROWS_AT_ONCE", 2)
    monkeypatch.setattr(range_reader, "SCANS_MAX", 3)
    monkeypatch.setattr(tombstone_runs, "RUNS_MAX", 3 + 20 * seed)
    shelf, random, live = open_shelf(), Random(seed), dict[bytes, bytes]()
    for _ in range(200):
        name = bytes(random.choices(b"\x00ab\xff", k=random.randint(1, 3)))
        live[name] = shelf.put("n1", name, b"row", live.get(name, b""))
        for each in [each for each in live if random.random() < 0.2]:
            shelf.put("n1", each, None, live.pop(each))
        start, stop = sorted(random.sample([b"", b"a", b"ab", b"b", b"\xff" * 4], 2))
        reverse = random.random() < 0.5
        walk = shelf.walk(start=start, stop=stop, reverse=reverse)
        expected = sorted((each for each in live if start <= each < stop), reverse=reverse)
        assert shelf.names(f"n{random.randint(1, 3)}", walk, random.randint(1, 4)) == expected


def test_other_tables_do_not_show_a_row_whose_delete_one_replica_missed() -> None:
    shelf = open_shelf("jobs")
    context = shelf.put("n1", b"job", b"open")
    shelf.cluster.held |= {("n1", "n3"), ("n2", "n3")}
    shelf.put("n1", b"job", None, context)
    shelf.cluster.held.remove(("n2", "n3"))
    shelf.cluster.held.add(("n2", "n1"))
    id = shelf.ask("n2", shelf.walk())
    shelf.cluster.settle()
    assert shelf.cluster.answers[id].items == ()
