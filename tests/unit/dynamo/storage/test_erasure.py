"""A table that is listed as erased is in no file of the store, and nothing else is lost."""

import zlib
from collections.abc import Iterator
from pathlib import Path

import msgpack
import pytest
from real_store import OPTIONS, PACKED, RealStore

from dynamo.merkle.layout import build_layout
from dynamo.merkle.tree import leaf_of
from dynamo.model.keys import item_key, register_key
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.repair.handoff.hints import hint_key
from dynamo.storage import erasure
from dynamo.storage.engine import LEAVES
from dynamo.storage.files import OsFiles
from dynamo.storage.memory import changed_keys, register_writes, saved_history

pytestmark = pytest.mark.slow

BEFORE, MOVED, AFTER = map(TableId, (1, 2, 3))
CANARY = b"canary"
FORMS = {
    "record": lambda key: key,
    "register": register_key,
    "hint": lambda key: hint_key(NodeId("n2"), key),
}


def build_rows(table: TableId, word: bytes) -> dict[bytes, bytes | None]:
    """Small, packed and large values, in each form that an item is stored in."""
    return {
        form(item_key(PartitionId(partition), table, word + b"%d" % size, b"")): word * size
        for form in FORMS.values()
        for partition in (0, 7, 0xFFFF)
        for size in (1, 100, 6000)
    }


SECRETS = build_rows(MOVED, CANARY)


def find_canaries(store: RealStore) -> list[str]:
    files = [path for path in store.path.rglob("*") if path.is_file()]
    return [path.name for path in files if CANARY in path.read_bytes()]


def is_erased(store: RealStore) -> bool:
    """Also check that the claim is true."""
    is_listed = MOVED in store.engine.disk_status().get("erased_tables", ())
    assert not (is_listed and find_canaries(store))
    return is_listed


def take_steps(store: RealStore, seconds: int) -> Iterator[None]:
    """Do what an idle node does, pausing at each step."""
    for _ in range(seconds):
        store.engine.check_disk()
        store.write({})
        yield
        if store.engine.checkpoint_due():
            yield from store.checkpoint_steps()


def settle(store: RealStore, seconds: int = 6) -> bool:
    return any(is_erased(store) for _ in take_steps(store, seconds))


def vacate(store: RealStore) -> None:
    store.engine.erase_tables({MOVED}, {BEFORE, AFTER})


def fill(path: Path) -> RealStore:
    """Leave copies in spare segments, the current one, the table and the change index."""
    store = RealStore(path, OPTIONS._replace(log_bytes_max=1 << 20), PACKED)
    for _ in range(2):
        store.write(build_rows(BEFORE, b"before") | SECRETS | build_rows(AFTER, b"after"))
        store.write({next(iter(SECRETS)): CANARY})
        store.checkpoint()
    store.write({register_key(ItemKey(next(iter(SECRETS)))): CANARY})
    return store


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RealStore]:
    monkeypatch.setattr(changed_keys, "KEPT_KEYS_MAX", 4)  # so that history is saved in parts
    monkeypatch.setattr(register_writes, "KEPT_REGISTERS_BYTES_MAX", 1000)
    monkeypatch.setattr(saved_history, "PART_BYTES", 100)
    store = fill(tmp_path / "store")
    yield store
    store.check()
    store.engine.close()


@pytest.mark.parametrize("form", FORMS)
def test_an_erasure_waits_for_the_last_row(
    store: RealStore, form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(erasure, "SEEKS_PER_CHECK", 8)
    last = FORMS[form](item_key(PartitionId(0xFFFF), MOVED, CANARY + b"1", b""))
    vacate(store)
    store.write(dict.fromkeys(SECRETS.keys() - {last}))
    assert not settle(store)
    assert store.engine.disk_status()["erasure_waits_for"] == "handoff"
    store.write({last: None})
    assert settle(store)


def test_the_history_of_other_tables_is_kept(store: RealStore) -> None:
    start, key = (
        1 << changed_keys.PLACE_BITS,
        register_key(item_key(PartitionId(7), AFTER, b"after1", b"")),
    )
    changed, written = store.engine.changed(start, 1000), store.engine.written(key, start)
    vacate(store)
    store.write(dict.fromkeys(SECRETS))
    assert settle(store)
    now = store.engine.changed(start, 1000)
    assert [*filter(store.model.get, now.keys)] == [*filter(store.model.get, changed.keys)] != []
    assert store.engine.written(key, start) == written == ((b"after", b"after"), True)


def test_the_history_of_a_dropped_table_is_erased_too(store: RealStore) -> None:
    dropped = build_rows(TableId(4), CANARY)
    store.write(dropped)
    vacate(store)
    store.write(dict.fromkeys(SECRETS | dropped))
    assert settle(store)


def test_a_wrong_sketch_keeps_no_key(store: RealStore) -> None:
    key, forest = item_key(PartitionId(1), MOVED, CANARY, b""), store.engine.forest
    forest.set_layout(PartitionId(1), build_layout({AFTER: 3}))
    forest.tree(PartitionId(1), 3).change_item(key, leaf_of(key), 1)

    def read_sketches() -> bytes:
        return zlib.decompress(msgpack.unpackb(store.engine.get_meta(LEAVES))[-1])

    store.write({})
    store.checkpoint()
    assert CANARY in read_sketches()
    vacate(store)
    store.write(dict.fromkeys(SECRETS))
    assert settle(store)
    assert CANARY not in read_sketches()


@pytest.mark.parametrize("steps", range(0, 30, 5))
def test_a_crash_during_an_erasure_repeats_it_even_if_the_table_is_dropped(
    store: RealStore, steps: int
) -> None:
    vacate(store)
    store.write(dict.fromkeys(SECRETS))
    for _ in zip(range(steps), take_steps(store, 6), strict=False):
        is_erased(store)
    store.kill()
    store.reopen()
    if not is_erased(store):
        store.engine.erase_tables((), {BEFORE, AFTER})
        assert settle(store)


def test_a_table_that_returns_is_erased_again_when_it_leaves(store: RealStore) -> None:
    for _ in range(2):
        vacate(store)
        assert not is_erased(store)
        store.write(dict.fromkeys(SECRETS))
        assert settle(store)
        store.engine.erase_tables((), {BEFORE, MOVED, AFTER})
        store.write(SECRETS)


def test_log_that_a_continuous_backup_lacks_is_kept_and_reported(store: RealStore) -> None:
    feed, position = store.engine.feed, store.engine.feed.position()
    feed.retain(position - 1, 1 << 30)
    vacate(store)
    store.write(dict.fromkeys(SECRETS))
    assert not settle(store)
    assert store.engine.disk_status()["erasure_waits_for"] == "log"
    assert feed.read(position - 1, position)
    feed.retain(feed.position(), 1 << 30)
    assert settle(store)


def test_an_erasure_without_room_for_a_copy_warns_and_is_retried(
    store: RealStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(erasure, "RETRY_CHECKS", 5)
    vacate(store)
    store.write(dict.fromkeys(SECRETS))
    with monkeypatch.context() as patched:
        patched.setattr(OsFiles, "free_bytes", lambda _: 1 << 18)
        assert not settle(store, 4)
        assert "not erased" in store.engine.disk_status()["warning"]
    assert settle(store, 10)


def test_an_erasure_waits_for_the_rows_that_a_view_preserves(store: RealStore) -> None:
    view = store.engine.pinned()
    vacate(store)
    store.write(dict.fromkeys(SECRETS))
    assert not settle(store)
    view.close()
    assert settle(store)
