"""A flipped bit in a key hides a row without a checksum error. No write replaces its values."""

from contextlib import closing
from pathlib import Path

import pytest
from clusters import disk_cluster
from clusters.disk_cluster import DiskCluster, done, gaps_in

from dynamo.storage.checksum import add_checksum
from dynamo.storage.table.lmdb_table import LmdbTable

KEYS = [b"user:%05d" % (7 * number) for number in range(300)]


def fill(path: Path, keys: list[bytes], size: int = 300) -> LmdbTable:
    table = LmdbTable(str(path), 1 << 26)
    table.start_packing()
    table.write([(key, add_checksum(key, bytes(size))) for key in keys], {})
    return table


def flip(path: Path, offset: int, mask: int) -> None:
    with (path / "data.mdb").open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ mask]))


def find_all(path: Path, key: bytes) -> list[int]:
    data, found = (path / "data.mdb").read_bytes(), [-1]
    while (offset := data.find(key, found[-1] + 1)) >= 0:
        found.append(offset)
    return found[1:]


@pytest.mark.parametrize("size", [10, 300])
@pytest.mark.parametrize("keys", [[], KEYS, [b"user:" * 200]], ids=["empty", "short", "long"])
def test_an_intact_table_hides_nothing(tmp_path, keys, size):
    with closing(fill(tmp_path, keys, size)) as table:
        assert not any(map(table.may_hide, [b"a", b"z", *(key + b"+" for key in keys)]))


@pytest.mark.slow
@pytest.mark.parametrize(("index", "mask"), [(0, 0x80), (0, 0x40), (9, 1)])
def test_a_flipped_bit_in_a_leaf_or_branch_key_is_noticed(tmp_path, index, mask):
    with closing(fill(tmp_path, KEYS)) as table:
        hidden = set()
        for offset in [offset + index for offset in find_all(tmp_path, b"user:")]:
            flip(tmp_path, offset, mask)
            missing = [key for key in KEYS if table.get(key, 1) is None]
            assert all(map(table.may_hide, missing))
            hidden.update(missing)
            flip(tmp_path, offset, mask)
        assert hidden == set(KEYS)


@pytest.mark.slow
def test_a_write_keeps_the_sibling_that_its_coordinator_cannot_find(tmp_path, monkeypatch, request):
    def open_table(name: str) -> LmdbTable:
        table = LmdbTable(str(tmp_path / name), 1 << 26)
        request.addfinalizer(table.close)
        return table

    monkeypatch.setattr(disk_cluster, "MemoryTable", map(open_table, ("n1", "n2", "n3")).__next__)
    cluster = DiskCluster()
    assert not gaps_in(done(cluster.put("n1", b"basket", b"live")))
    cluster.stop("n1")
    for offset in find_all(tmp_path / "n1", b"basket"):
        flip(tmp_path / "n1", offset, 1)
    cluster.machines["n1"].table = open_table("n1")
    cluster.start("n1")
    assert not cluster.record("n1", b"basket").values
    done(cluster.put("n1", b"basket", b"new"))
    assert cluster.values("n2", b"basket", r=3) == [b"live", b"new"]
