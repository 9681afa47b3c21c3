"""Packed, compressed and encrypted values on real files, against a dict."""

import os
import tempfile
from itertools import islice
from pathlib import Path
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from real_store import ALL, OPTIONS, PACKED, RealStore

from dynamo.encryption.errors import NoKeyFile, UnknownKey, WrongKey
from dynamo.encryption.keyring import Key, Keyring
from dynamo.errors import CorruptData, StorageFailed
from dynamo.model.keys import item_key, register_key
from dynamo.storage import OsFiles, open_engine
from dynamo.storage.offline import read_store, verify_store
from dynamo.storage.port import ValueFormats
from dynamo.storage.table import compaction
from dynamo.storage.table.checkpoint import read_position
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.values import ValueCodec

COMPRESSED = ValueFormats(True, frozenset([1]))
FIRST, SECOND = Key(1, b"1" * 32), Key(2, b"2" * 32)
CANARY = b"the canary must not be found"
ROOMY = OPTIONS._replace(slice_bytes=1 << 19)


def key_of(number: int, table: int = 1) -> bytes:
    return item_key(number % 7, table, b"key %d" % number, b"")


def random_values(numbers: range | list[int]) -> dict[bytes, bytes | None]:
    return {key_of(number): os.urandom(1100) for number in numbers}


def read_files(path: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}


def used_bytes(store: RealStore) -> int:
    return store.engine.disk_status()["used_bytes"]


def stored_format(path: Path) -> int:
    table = LmdbTable(f"{path}/table")
    position = read_position(table)
    table.close()
    return position.format


KEYS = st.sampled_from([*map(key_of, range(8)), b"k" * 600, b"k" * 1200, register_key(key_of(1))])
VALUES = st.builds(
    lambda first, size, is_random: (
        first + (Random(size).randbytes(size) if is_random else bytes(size))
    )[:size],
    st.sampled_from([b"\x00", b"\xc1", b"\xc2"]),
    # With its checksum, a record of 24 bytes is as long as a pointer.
    st.sampled_from([0, 5, 24, 251, 252, 1100, 4076, 9000, 32_763, 32_764]),
    st.booleans(),
)
STEPS = st.one_of(
    st.dictionaries(KEYS, st.none() | VALUES),
    st.sampled_from(["checkpoint", "compact", "kill", "rotate", PACKED, COMPRESSED]),
)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@example([{b"like a pointer": b"\xc1" + bytes(23)}, "checkpoint", PACKED])
@given(st.lists(STEPS, min_size=6, max_size=14))
def test_every_sequence_of_formats_reads_back(steps: list[object]) -> None:
    with tempfile.TemporaryDirectory() as directory:
        store, keys = RealStore(Path(directory) / "store"), []
        for step in steps:
            if isinstance(step, dict):
                store.write(step)
            elif isinstance(step, ValueFormats):
                store.formats = step
                store.checkpoint()
            elif step == "checkpoint":
                store.checkpoint()
            elif step == "compact":
                store.engine.compact()
                store.idle(1)
            else:
                if step == "rotate":
                    store.formats = COMPRESSED
                    store.checkpoint()
                    keys.append(Key(len(keys) + 1, os.urandom(32)))
                    store.keyring = Keyring(keys)
                store.kill()
                store.reopen()
            store.check()
            for key, value in store.model.items():
                assert store.engine.get(key) == value
                assert store.engine.head(key, 8) == value[:8]
        store.engine.close_clean()
        store.reopen()
        store.engine.close()


@pytest.mark.slow
@pytest.mark.parametrize("free_bytes", [1 << 40, 2 << 20])
def test_table_stays_dense_under_overwrites_and_deletes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free_bytes: int
) -> None:
    monkeypatch.setattr(compaction, "WASTE_BYTES_MIN", 1 << 16)
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: free_bytes)
    store, rng = RealStore(tmp_path / "store", ROOMY, PACKED), Random(1)
    for first in range(3):
        store.write(random_values(range(first, 3000, 3)))
        store.checkpoint()
    assert used_bytes(store) < 1.12 * 1100 * 3000
    for _ in range(6):
        store.write(random_values(rng.sample(range(3000), 400)))
        store.checkpoint()
        store.idle(2)
        assert used_bytes(store) < 1.35 * 1100 * 3000
    view, pinned = store.engine.pinned(), dict(store.model)
    store.write({key_of(number): None for number in range(0, 3000, 2)})
    store.idle()
    assert dict(view.scan(*ALL)) == pinned
    view.close()
    store.idle()
    assert store.file().st_blocks * 512 < 1.35 * 1100 * 1500
    store.drop(b"")
    store.idle()
    assert used_bytes(store) < 200_000  # the change index remains
    assert store.engine.disk_status()["garbage_bytes"] == 0
    store.engine.close()


def test_new_formats_wait_for_the_upgrade_to_be_finalized(tmp_path: Path) -> None:
    store = RealStore(tmp_path, ROOMY, ValueFormats(False, frozenset([1])))
    store.write({key_of(number): CANARY * 40 for number in range(300)})
    store.engine.close_clean()
    assert stored_format(tmp_path) == 2
    assert store.file().st_size > 300 * 40 * len(CANARY)
    with pytest.raises(StorageFailed, match="without encryption"):
        open_engine(str(tmp_path), OPTIONS, Keyring([FIRST]))
    store.formats = COMPRESSED
    store.reopen()
    store.engine.compact()
    store.idle(1)
    assert store.file().st_size < 300 * 10 * len(CANARY)
    store.check()
    store.engine.close()
    assert stored_format(tmp_path) == 3


def test_only_the_chosen_table_is_compressed() -> None:
    codec = ValueCodec()
    codec.compress_tables([1])
    keys = [key_of(1), register_key(key_of(1)), key_of(1, table=2)]
    assert [len(codec.encode(key, bytes(900))) < 100 for key in keys] == [True, True, False]
    assert len(codec.encode(key_of(1), os.urandom(900))) == 904


@pytest.mark.slow
@pytest.mark.parametrize("keyring", [None, Keyring([FIRST])])
def test_flipped_bit_is_reported_and_never_read_as_data(
    tmp_path: Path, keyring: Keyring | None
) -> None:
    store = RealStore(tmp_path, ROOMY, PACKED, keyring)
    store.write(random_values(range(60)))
    store.engine.close_clean()
    file, rng = tmp_path / "table" / "data.mdb", Random(2)
    intact = file.read_bytes()
    for _ in range(60):
        damaged = bytearray(intact)
        damaged[rng.randrange(8192, len(intact))] ^= 1 << rng.randrange(8)
        file.write_bytes(damaged)
        with read_store(str(tmp_path), keyring) as offline:
            found = dict(offline.records())
        assert found.items() <= store.model.items()
        assert found == store.model or offline.findings.problems


def test_damaged_pointer_cannot_delete_other_values(tmp_path: Path) -> None:
    store = RealStore(tmp_path, OPTIONS, PACKED)
    store.write({b"key a": b"a" * 296, b"key b": b"b" * 296})
    store.engine.close_clean()
    file = tmp_path / "table" / "data.mdb"
    pointer = b"key a\xc1" + bytes(9)
    both = file.read_bytes().replace(pointer + (288).to_bytes(2), pointer + (576).to_bytes(2))
    file.write_bytes(both)
    store = RealStore(tmp_path, OPTIONS, PACKED)
    with pytest.raises(CorruptData):
        store.engine.get(b"key a")
    store.write({b"key a": b"repaired"})
    store.checkpoint()
    assert store.engine.get(b"key b") == b"b" * 296
    store.engine.close()


def write_canaries(store: RealStore) -> None:
    """Leave canaries in the table, its free pages, metadata, and current and recycled logs."""
    for _ in range(3):
        store.write({key_of(number): CANARY * (1 + number**2) for number in range(40)})
        store.write({register_key(key_of(1)): CANARY})
        store.state = CANARY
        store.checkpoint()
    store.write({key_of(99): CANARY})


def test_canary_is_in_no_file(tmp_path: Path) -> None:
    store = RealStore(tmp_path / "store", keyring=Keyring([FIRST]))
    write_canaries(store)
    store.kill()
    assert not any(CANARY in content for content in read_files(store.path).values())
    store.reopen()
    store.engine.close()


@pytest.mark.slow
@pytest.mark.parametrize("steps_before_crash", [0, 3, 9, 14, 18, 1000])
@pytest.mark.parametrize("old_keys", [[], [FIRST]])
def test_rewrite_removes_plaintext_and_old_keys(
    tmp_path: Path, old_keys: list[Key], steps_before_crash: int
) -> None:
    keyring = Keyring(old_keys) if old_keys else None
    store = RealStore(tmp_path / "store", OPTIONS, PACKED, keyring)
    write_canaries(store)
    old_mark = b"\xc1\x00\x01" + FIRST.fingerprint if old_keys else CANARY
    store.kill()
    store.keyring = Keyring([*old_keys, SECOND])
    store.reopen()
    pending = store.engine.disk_status()["encryption"]
    assert (pending["keys_in_use"], pending["plaintext"]) == ([*store.keyring.keys], not old_keys)
    assert any(old_mark in content for content in read_files(store.path).values())
    list(zip(range(steps_before_crash), store.checkpoint_steps(), strict=False))
    store.kill()
    store.reopen()
    store.idle(2)
    done = store.engine.disk_status()["encryption"]
    assert done == {"active_key": 2, "keys_in_use": [2], "plaintext": False}
    store.kill()
    assert not any(old_mark in content for content in read_files(store.path).values())
    store.keyring = Keyring([SECOND])
    store.reopen()
    store.engine.close()


def test_old_key_stays_in_use_without_room_for_the_rewrite(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = RealStore(tmp_path, keyring=Keyring([FIRST]))
    store.write(random_values(range(400)))
    store.engine.close_clean()
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: 200_000)
    store.keyring = Keyring([FIRST, SECOND])
    store.reopen()
    store.idle(2)
    status = store.engine.disk_status()
    assert status["encryption"]["keys_in_use"] == [1, 2]
    assert "re-encrypting" in status["warning"]
    store.engine.close()


@pytest.mark.parametrize("has_table", [True, False])
@pytest.mark.parametrize(
    ("keyring", "error"),
    [(None, NoKeyFile), (Keyring([SECOND]), UnknownKey), (Keyring([Key(1, bytes(32))]), WrongKey)],
)
def test_missing_or_wrong_key_is_named_and_changes_nothing(
    tmp_path: Path, keyring: Keyring | None, error: type[Exception], has_table: bool
) -> None:
    store = RealStore(tmp_path / "store", keyring=Keyring([FIRST]))
    store.write({b"key": CANARY})
    store.kill()
    if not has_table:
        (store.path / "table" / "data.mdb").unlink()
    before = read_files(store.path)
    with pytest.raises(error, match="key 1"):
        verify_store(str(store.path), keyring)
    with pytest.raises(error, match="key 1"):
        open_engine(str(store.path), OPTIONS, keyring)
    assert all(file.read_bytes() == before[file] for file in before if file.name != "lock.mdb")
    engine, _ = open_engine(str(store.path), OPTIONS, store.keyring)
    assert engine.get(b"key") == CANARY
    engine.close()


@pytest.mark.slow
@pytest.mark.parametrize(("free_bytes", "is_deferred"), [(1 << 40, True), (2 << 20, False)])
def test_sustained_overwrites_defer_repacking_while_there_is_room(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, free_bytes: int, is_deferred: bool
) -> None:
    monkeypatch.setattr(compaction, "WASTE_BYTES_MIN", 1 << 16)
    monkeypatch.setattr(OsFiles, "free_bytes", lambda _: free_bytes)
    store, rng = RealStore(tmp_path / "store", ROOMY, PACKED), Random(1)
    for first in range(6):
        store.write(random_values(range(first, 1200, 6)))
        store.idle(1)
    store.checkpoint()
    sizes = []
    for _ in range(12):
        store.write(random_values(rng.sample(range(1200), 100)))
        store.checkpoint()
        store.idle(1)
        sizes.append(used_bytes(store) / (1100 * 1200))
    assert (max(sizes) > 1.45) == is_deferred
    assert max(sizes) < 1.8
    store.idle(20)
    assert used_bytes(store) < 1.3 * 1100 * 1200
    store.check()
    store.engine.close()


def test_repacking_leaves_the_memtable_and_a_new_view_intact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "WASTE_BYTES_MIN", 1 << 16)
    store = RealStore(tmp_path / "store", OPTIONS, PACKED)
    for numbers in (range(400), range(0, 400, 2)):
        store.write(random_values(numbers))
        store.checkpoint()
    store.write({b"unflushed": b"value"})
    store.engine.check_disk()
    before = store.engine.figures().memory_bytes, store.engine.disk_status()["garbage_bytes"]
    steps = store.checkpoint_steps()
    list(islice(steps, 8))
    view = store.engine.pinned()
    list(steps)
    assert store.engine.figures().memory_bytes == before[0]
    assert dict(view.scan(*ALL)) == store.model
    view.close()
    store.idle(2)
    assert store.engine.disk_status()["garbage_bytes"] < before[1]
    store.check()
    store.kill()
    store.reopen()
    store.engine.close()
