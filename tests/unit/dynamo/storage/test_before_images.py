"""A view's scratch file, in SQLite and in a Python that lacks it."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
from real_store import ALL, OPTIONS, PACKED, RealStore

from dynamo.storage.table.before_images import BeforeImages

pytestmark = pytest.mark.slow

WITHOUT_SQLITE = """
import sys
sys.modules["_sqlite3"] = None
from dynamo_client import sync
from dynamo_node import Embedded
with sync.connect(Embedded(sys.argv[1])) as db:
    db.strong("ledger").put("key", "value")
    print(db.strong("ledger").get("key").value)
"""


@pytest.fixture(params=["sqlite", "lmdb"])
def either_file(request: pytest.FixtureRequest) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        if request.param == "lmdb":
            patch.setitem(sys.modules, "dynamo.storage.table.scratch.sqlite_rows", None)
        yield


def test_a_store_runs_without_sqlite(tmp_path: Path) -> None:
    command = [sys.executable, "-c", WITHOUT_SQLITE, str(tmp_path / "store")]
    assert subprocess.check_output(command, text=True, timeout=120) == "value\n"


@pytest.mark.usefixtures("either_file")
def test_views_keep_their_instant(tmp_path: Path) -> None:
    rng, store, views = Random(3), RealStore(tmp_path / "store", OPTIONS, PACKED), []
    stems = [b"k" * size for size in (1, 507, 508, 509, 1100)]
    keys = [stem + b"%d" % n + end for stem in stems for n in range(40) for end in (b"", b"\0")]
    for _ in range(6):
        sizes = {key: rng.choice((0, 50, 30_000)) for key in rng.sample(keys, 200)}
        store.write({key: rng.randbytes(size) or None for key, size in sizes.items()})
        views.append((store.engine.pinned(), sorted(store.model.items())))
        while store.engine.figures().memory_bytes:
            store.checkpoint()
    for view, expected in views:
        rows: list[tuple[bytes, bytes]] = []
        while page := view.scan(rows[-1][0] if rows else ALL[0], ALL[1], rng.randint(1, 9)):
            rows += page
        assert rows == expected
    assert store.engine.view_bytes()
    store.engine.close()
    assert not [*store.path.glob("table/before-images-*")]


@pytest.mark.usefixtures("either_file")
def test_the_space_is_freed_although_a_forked_child_has_the_file_open(tmp_path: Path) -> None:
    images = BeforeImages(str(tmp_path))
    images.save([(b"key", bytes(100_000))], [])
    (path,) = tmp_path.iterdir()
    with path.open("rb") as inherited:
        images.delete(waits=True)
        assert os.fstat(inherited.fileno()).st_size == 0
