"""Large metadata is stored in pieces, so that replacing it reuses scattered free pages."""

from contextlib import closing
from pathlib import Path
from random import Random

import lmdb
import pytest
from real_store import PACKED, RealStore

from dynamo.due.index import EXPIRING_RECORD
from dynamo.storage.table.lmdb_table import LmdbTable


def test_values_read_back_whatever_form_they_replace(tmp_path: Path) -> None:
    random, model, names = Random(1), {}, ["part 1", "part 10", "part 2", "whole"]
    with closing(LmdbTable(str(tmp_path))) as table:
        for _ in range(60):
            table.split_meta(random.choice([(), ("part",), ("part",)]))
            name = random.choice(names)
            model[name] = random.randbytes(random.choice([0, 1, 4080, 4081, 8160, 70_000]))
            table.write([], {name: model[name]})
            assert all(table.get_meta(each) == model.get(each) for each in names)
            listed = {}
            while rows := table.read_meta_slice(max(listed, default=b""), 5000):
                listed |= rows
            assert listed == {each.encode(): value for each, value in model.items()}


@pytest.mark.compiled
@pytest.mark.slow
def test_replacing_a_state_between_random_writes_does_not_extend_the_file(tmp_path: Path) -> None:
    random, state, sizes = Random(1), bytes(512 << 10), []
    rows = [(random.randbytes(16), bytes(200)) for _ in range(10_000)]
    with closing(LmdbTable(str(tmp_path))) as table:
        table.split_meta(("state",))
        table.write(rows, {})
        for _ in range(10):
            for _ in range(8):
                table.write(random.sample(rows, 100), {})
                table.refresh()
            table.write([], {"state": state})
            table.refresh()
            sizes.append(table.usage().file_bytes)
    assert sizes[-1] - sizes[2] < len(state)


@pytest.mark.parametrize("is_split", [False, True])
def test_a_saved_state_survives_a_rewrite_and_a_restart(tmp_path: Path, is_split: bool) -> None:
    store = RealStore(tmp_path, formats=PACKED._replace(splits_states=is_split))
    for number in range(2000):
        store.engine.due_index.add(EXPIRING_RECORD, 5, b"%06d key" % number)
    store.write({b"key": b"value"})
    store.checkpoint()
    store.engine.close()
    with lmdb.open(str(tmp_path / "table"), max_dbs=8) as environment:
        meta = environment.open_db(b"meta")
        with environment.begin(meta) as reading:
            assert (reading.get(b"state due index") is None) == is_split
    store.reopen()
    before = store.file().st_ino
    store.engine.compact()
    store.idle()
    assert store.file().st_ino != before
    store.engine.close()
    store.reopen()
    assert len(store.engine.due_index.queues[EXPIRING_RECORD]) == 2000
    store.engine.close()
