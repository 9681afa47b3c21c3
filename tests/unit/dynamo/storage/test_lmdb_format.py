"""The table's file format does not depend on the binding's default."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import lmdb
import pytest

from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.pages import PageFile, UnknownFormat

pytestmark = pytest.mark.skipif(
    not hasattr(lmdb.Environment, "lib_version"), reason="this binding has only LMDB 0.9"
)

CREATE = """
import lmdb
from dynamo.storage.table.lmdb_table import LmdbTable
lmdb.open("default").close()
LmdbTable("table").write([(b"key", b"value")], {})
"""


@pytest.mark.slow
def test_a_new_table_can_be_parsed_whatever_the_default(tmp_path: Path) -> None:
    environment = os.environ | {"LMDB_DEFAULT_LIB_VERSION": "1"}
    subprocess.run([sys.executable, "-c", CREATE], cwd=tmp_path, env=environment, check=True)
    with (tmp_path / "default/data.mdb").open("rb") as file, pytest.raises(UnknownFormat):
        PageFile(file.fileno())
    with (tmp_path / "table/data.mdb").open("rb") as file:
        pages = PageFile(file.fileno())
        assert [*pages.items(pages.databases()[b"keys"])] == [(b"key", b"value")]


def test_an_existing_table_in_the_other_format_still_opens(tmp_path: Path) -> None:
    with lmdb.open(str(tmp_path), max_dbs=1, lib_version=1) as environment:
        keys = environment.open_db(b"keys")
        with environment.begin(keys, write=True) as writing:
            writing.put(b"key", b"value")
    with closing(LmdbTable(str(tmp_path))) as table:
        assert table.get(b"key") == b"value"
