"""Short-lived keys reuse the room that their predecessors leave in the table's pages."""

from contextlib import closing
from pathlib import Path

from dynamo.storage.table.lmdb_table import LmdbTable


def test_replacing_keys_with_their_neighbours_splits_no_page(tmp_path: Path) -> None:
    keys, value = [b"%06d" % number for number in range(2000)], bytes(200)
    with closing(LmdbTable(str(tmp_path))) as table:
        table.write([(key + b"a", value) for key in keys], {})
        before = table.usage().used_bytes
        changes = (b"a", None), (b"b", value)
        table.write([(key + end, new) for key in keys[::4] for end, new in changes], {})
        assert table.count_rows() == len(keys)
        assert table.usage().used_bytes == before
