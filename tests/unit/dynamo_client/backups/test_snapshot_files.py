"""The formats of a snapshot's `records` file."""

from dataclasses import replace
from pathlib import Path

import msgpack
import pytest

from dynamo.encryption.errors import DamagedCiphertext, NoKeyFile
from dynamo.encryption.keyring import Key, Keyring
from dynamo.model.types import ItemKey
from dynamo_client.backups.snapshots.manifest import (
    BLOCK_BYTES,
    Manifest,
    new_snapshot,
    read_plain_records,
)
from dynamo_client.backups.sources import open_source

KEYRING = Keyring([Key(1, bytes(32))])
EMPTY = Manifest("2030-01-01T00:00:00+00:00", "cluster", 16, [], {}, {})
RECORDS = [(ItemKey(b"person%d@example.org" % n), bytes(BLOCK_BYTES // 3)) for n in range(7)]


def write_snapshot(directory: Path) -> str:
    with new_snapshot(name := str(directory / "copy"), EMPTY, KEYRING) as writer:
        for key, record in RECORDS:
            writer.write(key, record)
    return name


def test_an_encrypted_snapshot_hides_keys(tmp_path: Path) -> None:
    name = write_snapshot(tmp_path)
    assert not any(b"person" in file.read_bytes() for file in Path(name).iterdir())
    assert list(open_source(name, None, KEYRING).read_records()) == RECORDS
    with pytest.raises(NoKeyFile):
        open_source(name, None, None)


def test_blocks_cannot_be_reordered(tmp_path: Path) -> None:
    name = write_snapshot(tmp_path)
    manifest, file = open_source(name, None, KEYRING).manifest, Path(name) / "records"
    with file.open("rb") as content:
        blocks = list(msgpack.Unpacker(content))
    file.write_bytes(b"".join(map(msgpack.packb, reversed(blocks))))
    with pytest.raises(DamagedCiphertext):
        list(read_plain_records(name, manifest, KEYRING))


def test_the_encrypted_format_of_release_0_2_is_read(tmp_path: Path) -> None:
    parts = [part for key, record in RECORDS for part in (key, KEYRING.encrypt(record, key))]
    (tmp_path / "records").write_bytes(b"".join(map(msgpack.packb, parts)))
    assert list(read_plain_records(str(tmp_path), replace(EMPTY, format=2), KEYRING)) == RECORDS
