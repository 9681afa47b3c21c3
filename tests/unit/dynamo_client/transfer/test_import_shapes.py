"""The import's reader: other systems' exports, wrapped rows, nested keys and invalid rows."""

import json
import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs import json_files, source
from dynamo_client import MSGPACK
from dynamo_client.transfer.reader import ImportOptions, RowReader

Read = Callable[..., dict[str, Any]]
DEPOT = {"id": "s1", "properties": {"name": "Depot"}}
GEOJSON = {"type": "FeatureCollection", "bbox": [1.5e-9, 2], "features": [DEPOT]}
PUT = {"PutRequest": {"Item": {"Id": {"N": "1"}}}}


@pytest.fixture
def read(tmp_path: Path) -> Read:
    def read(content: Any, **options: Any) -> dict[str, Any]:
        text = content if isinstance(content, str | bytes) else json.dumps(content)
        (tmp_path / "file").write_bytes(text.encode() if isinstance(text, str) else text)
        rows = RowReader(ImportOptions(**options)).read(str(tmp_path / "file"))
        return {row.key.decode(): MSGPACK.decode(row.payloads[0]) for row in rows}

    return read


@pytest.mark.parametrize(
    ("id", "key"),
    [
        ({"$oid": "65a1f0c2e4b0a1b2c3d4e5f6"}, "65a1f0c2e4b0a1b2c3d4e5f6"),
        ({"$numberLong": "9007199254740993"}, "9007199254740993"),
        ({"$date": {"$numberLong": "5"}}, "5"),
        (
            {"$binary": {"base64": "A" * 22 + "==", "subType": "04"}},
            "00000000-0000-0000-0000-000000000000",
        ),
    ],
)
def test_mongoexport(read: Read, id: Any, key: str) -> None:
    record = {"_id": id, "parts": [{"id": 1}]}
    assert read(record) == read([record], key="_id") == {key: record}


def test_wrappers(read: Read) -> None:
    assert read(GEOJSON) == read(json.dumps(GEOJSON, indent=1)) == {"s1": DEPOT}
    assert read({"links": [{"to": 1}], "data": {"items": [DEPOT]}}) == {"s1": DEPOT}
    assert read([{"a": []}, {"a": [DEPOT]}], rows="a") == {"s1": DEPOT}
    assert read({"Products": [PUT]}) == read({"Items": [PUT]}) == {"1": {"Id": 1}}
    assert read({"a": [DEPOT], "b.c": [PUT]}, rows="b.c") == {"1": {"Id": 1}}


def test_nested_keys(read: Read) -> None:
    assert read(GEOJSON, key="properties.name") == {"Depot": DEPOT}
    assert list(read({"a.b": "flat", "a": {"b": "nested"}}, key="a.b")) == ["flat"]
    assert list(read({"a": [{"b": 7}]}, key="a.0.b")) == ["7"]


@pytest.mark.parametrize(
    ("content", "options", "problem"),
    [
        ({"a": [PUT], "b": [PUT]}, {}, "a, b; choose one with --rows"),
        (GEOJSON, {"rows": "rows"}, "no array `rows`.*features"),
        (GEOJSON, {"key": "name"}, "try `properties.name`"),
        (GEOJSON, {"key": "properties"}, "such as `properties.name`"),
        (json.dumps(GEOJSON)[:-1], {"rows": "features"}, "truncated"),
        ("id\n1\n", {"rows": "a"}, "not JSON"),
        ({"a": [{"DeleteRequest": {"Key": {}}}]}, {}, "only writes"),
        ('{"order": 1, "lines": [{"id": 1}]}\n' * 2, {}, "line 1: unknown fields"),
        ([DEPOT, DEPOT], {"skip_invalid": True}, "not unique"),
        (b"REDIS0011\xfa\tredis-ver", {}, "Redis dump"),
        (b"*2\r\n$6\r\nSELECT\r\n", {}, "Redis append-only"),
        ("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n", {}, "SQLite dump"),
    ],
)
def test_refusals(read: Read, content: Any, options: dict[str, Any], problem: str) -> None:
    with pytest.raises(InvalidRequest, match=problem):
        read(content, **options)


def test_sqlite_database_is_named(read: Read, tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "db")) as db:
        db.execute("CREATE TABLE t (id)")
    with pytest.raises(InvalidRequest, match="SQLite database"):
        read((tmp_path / "db").read_bytes())


@pytest.mark.parametrize("piece_chars", [1, 2, 3, 7, 50])
def test_wrapper_beyond_the_record_limit_is_streamed(
    read: Read, monkeypatch: pytest.MonkeyPatch, piece_chars: int
) -> None:
    monkeypatch.setattr(source, "RECORD_CHARS_MAX", 200)
    monkeypatch.setattr(source, "PIECE_CHARS", piece_chars)
    monkeypatch.setattr(json_files, "BLOCK_CHARS", piece_chars)
    rows = {str(id): {"id": id} for id in range(100)}
    document = {"n": 12345, "x": [-1.25e-10] * 99, "a": {"b": [*rows.values()]}, "end": True}
    assert read(document) == read(document, rows="a.b") == rows
    with pytest.raises(InvalidRequest, match="several arrays"):
        read(document | {"more": [DEPOT]})
    with pytest.raises(InvalidRequest, match="longer than 200"):
        read({"id": "a large record", **document})


@pytest.mark.parametrize(
    "content",
    [
        "id,name\n1,a\n2,b,c\n3,d\n",
        '{"id": 1}\n{"id": 2, "a": [\n{"id": 3}\n',
        '{"id": 1}\r\noops\r\n{"id": 3}',
        [{"id": 1}, None, {"id": 3}],
        {"rows": [{"id": 1}, {"name": "no id"}, {"id": 3}]},
        {"Items": [{"id": {"N": text}} for text in ("1", "two", "3")]},
    ],
)
def test_bad_row_can_be_skipped(read: Read, content: Any) -> None:
    with pytest.raises(InvalidRequest):
        read(content, skip=1)
    assert list(read(content, skip=2)) == ["3"]
    assert list(read(content, skip_invalid=True)) == ["1", "3"]
