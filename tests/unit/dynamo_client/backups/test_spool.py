"""The external sort behind `restore --at`."""

import gc
import tempfile
from pathlib import Path
from random import Random

import pytest

from dynamo.encryption.key_file import create_key_file
from dynamo_client.backups.continuous import spool


@pytest.mark.slow
def test_rows_are_sorted_across_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spool, "MEMORY_BYTES_MAX", 2000)
    monkeypatch.setattr(spool, "RUNS_MAX", 3)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    rng = Random(0)
    rows = [(b"k%d" % rng.randrange(50), rng.randbytes(20)) for _ in range(200)]
    sorter = spool.Spool(create_key_file(tmp_path / "keys"))
    for row in rows:
        sorter.add(*row)
    assert [*sorter.read()] == [*sorter.read()] == sorted(rows)
    files = [*tmp_path.glob("dynamo-restore-*/runs/*")]
    assert 0 < len(files) <= 6
    assert not any(value in file.read_bytes() for file in files for _, value in rows)
    del sorter
    gc.collect()
    assert not [*tmp_path.glob("dynamo-restore-*")]
