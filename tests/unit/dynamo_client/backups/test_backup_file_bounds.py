"""A backup's file that is far larger than a writer makes them is refused unread."""

import zlib
from hashlib import sha256
from pathlib import Path

import msgpack
import pytest

from dynamo.errors import CorruptData
from dynamo_client.backups.repository import files, streams
from dynamo_client.backups.repository.locations import DirectoryLocation


@pytest.mark.parametrize(
    ("rows", "problem"),
    [([[b"k", bytes(3 << 20)]], "expands"), ([[]] * (2 << 20), "length"), ([{}], "array")],
    ids=["bytes", "rows", "shape"],
)
def test_a_part_with_a_valid_checksum_is_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rows: object, problem: str
) -> None:
    monkeypatch.setattr(streams, "FILE_BYTES_MAX", 3 << 20)
    location, content = DirectoryLocation(str(tmp_path)), zlib.compress(msgpack.packb(rows))
    location.write("1/records.000000", content)
    parts = [streams.Part(len(content), sha256(content).hexdigest())]
    with pytest.raises(CorruptData, match=problem):
        next(streams.read_stream(location, "1/records", parts, None))


def test_a_huge_manifest_is_not_read(tmp_path: Path) -> None:
    with (tmp_path / "backup.json").open("wb") as file:
        file.truncate(files.FILE_BYTES_MAX + 1)
    with pytest.raises(files.LocationError, match="more than any file"):
        DirectoryLocation(str(tmp_path)).read("backup.json")
