"""A disk can hide a row without a checksum error. No write replaces that row's values."""

from pathlib import Path

import pytest
from clusters import disk_cluster
from clusters.disk_cluster import DiskCluster, done

from dynamo.storage.table.lmdb_table import LmdbTable

KEY = b"basket"


def flip_a_bit_of_the_key(table: LmdbTable, path: Path) -> None:
    file = path / "data.mdb"
    data = file.read_bytes()
    with file.open("r+b") as opened:
        opened.write(data.replace(KEY, b"c" + KEY[1:]))


def lose_the_row(table: LmdbTable, path: Path) -> None:
    rows = table.scan_keys(b"", b"\xff" * 8, 100)
    table.write([(key, None) for key in rows if KEY in key], {})


@pytest.mark.slow
@pytest.mark.parametrize("damage", [flip_a_bit_of_the_key, lose_the_row])
@pytest.mark.parametrize("new", [b"new", b"n" * 40_000], ids=["small", "large"])
def test_a_write_keeps_the_sibling_that_its_coordinator_cannot_find(
    tmp_path, monkeypatch, request, damage, new
):
    def open_table(name: str) -> LmdbTable:
        table = LmdbTable(str(tmp_path / name), 1 << 26)
        request.addfinalizer(table.close)
        return table

    monkeypatch.setattr(disk_cluster, "MemoryTable", map(open_table, ("n1", "n2", "n3")).__next__)
    cluster = DiskCluster()
    done(cluster.put("n1", KEY, b"live"))
    cluster.stop("n1")
    table = cluster.machines["n1"].table = open_table("n1")
    damage(table, tmp_path / "n1")
    cluster.start("n1")
    assert not cluster.record("n1", KEY).values
    done(cluster.put("n1", KEY, new))
    assert cluster.values("n2", KEY, r=3) == [b"live", new]
