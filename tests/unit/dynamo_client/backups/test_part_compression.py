"""A backup's parts are plain zlib, with or without zlib-ng, and about as small as at level 1."""

import sys
import zlib
from random import Random

import msgpack
import pytest

from dynamo_client.backups.repository import streams
from dynamo_client.backups.repository.locations import DirectoryLocation

VALUES = {
    "random": lambda rng: rng.randbytes(1000),
    "hexadecimal": lambda rng: rng.randbytes(500).hex().encode(),
    "repetitive": lambda rng: rng.randbytes(100) * 10,
}


@pytest.mark.parametrize("has_zlib_ng", [True, False])
@pytest.mark.parametrize("kind", VALUES)
def test_a_part_is_small_and_readable(tmp_path, monkeypatch, kind, has_zlib_ng):
    monkeypatch.setattr(streams, "_find_compressor", streams._find_compressor.__wrapped__)
    if not has_zlib_ng:
        monkeypatch.setitem(sys.modules, "zlib_ng", None)
    rng, location = Random(0), DirectoryLocation(str(tmp_path))
    rows = [(b"key %04d" % number, VALUES[kind](rng)) for number in range(1100)]
    writer = streams.StreamWriter(location, "1/records", None)
    for row in rows:
        writer.write(*row)
    writer.flush()
    stored, plain = location.read("1/records.000000"), msgpack.packb(rows)
    assert zlib.decompress(stored) == plain
    assert len(stored) < 1.1 * len(zlib.compress(plain, 1))
