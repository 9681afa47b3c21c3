"""The import's search for rows: objects keyed by id, ambiguous documents, and its memory."""

import json
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs import json_files, sizes, source
from dynamo_client import MSGPACK
from dynamo_client.transfer.reader import ImportOptions, RowReader

Read = Callable[..., dict[str, Any]]
HOME = {"id": "home"}
PLANS = {"c1": {"plan": "free"}, "c2": {"plan": "paid"}}
FIREBASE = {
    "config": {"currency": "EUR"},
    "users": {"kQ3zX9": {"name": "Ada", "groups": {"staff": True}}, "Zp0aa7": {"name": "Zoë"}},
    "carts": {"kQ3zX9": {"lines": [{"id": "tea", "count": 2}]}},
    "messages": {"general": {"-NxYa": {"text": "hi"}, "-NxYb": {"text": "bye"}}},
}


@pytest.fixture
def read(tmp_path: Path) -> Read:
    def read(content: Any, **options: Any) -> dict[str, Any]:
        (tmp_path / "file").write_text(content if isinstance(content, str) else json.dumps(content))
        rows = RowReader(ImportOptions(**options)).read(str(tmp_path / "file"))
        return {row.key.decode(): MSGPACK.decode(row.payloads[0]) for row in rows}

    return read


@pytest.fixture
def small_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "RECORD_CHARS_MAX", 300)
    monkeypatch.setattr(source, "PIECE_CHARS", 50)
    monkeypatch.setattr(json_files, "BLOCK_CHARS", 1)


@pytest.mark.parametrize(
    "rows",
    [
        PLANS,
        {"ada": {"plan": "free"}, "bob": {"plan": "paid", "tags": [{"text": "new"}]}},
        {"-NxYa": {"id": "other", "key": 1}, "a.b@example.info": {}},
        {"o1": {"Items": [{"sku": {"S": "tea"}}]}, "o2": {"DeleteRequest": {}}},
    ],
)
def test_rows_are_stored_as_written_under_their_ids(read: Read, rows: dict[str, Any]) -> None:
    assert read(rows) == read(rows, rows=".") == rows
    assert read({"count": 2, "data": rows, "errors": []}) == rows
    assert read({"a": {"b.c": rows}}, rows="a.b.c") == rows


def test_options(read: Read) -> None:
    assert read({"customers": PLANS}, key="plan") == {"free": PLANS["c1"], "paid": PLANS["c2"]}
    assert list(read({"customers": PLANS}, skip=1)) == ["c2"]
    assert read('{"a": {"c1": {}}}\n{"a": {}}\n{"a": {"c2": {}}}', rows="a") == {"c1": {}, "c2": {}}
    bad = {"": {}, "gone": None, **PLANS, "count": 2}
    assert read(bad, rows=".", skip_invalid=True) == PLANS


def test_firebase_export(read: Read) -> None:
    with pytest.raises(InvalidRequest, match=r"users .*carts .*messages.general .*--rows"):
        read(FIREBASE)
    assert read(FIREBASE, rows="users") == FIREBASE["users"]
    assert read(FIREBASE, rows="carts") == FIREBASE["carts"]
    assert list(read(FIREBASE, rows="messages.general")) == ["-NxYa", "-NxYb"]


@pytest.mark.parametrize("is_large", [False, True])
@pytest.mark.parametrize(
    ("name", "rows"),
    [
        ("data", {"c1": {"addresses": [HOME]}}),
        ("data", {"c1": {"plan": "free"}, "c2": {"profile": {"addresses": [HOME]}}, "c3": None}),
        ("userInfo", {"ada": {"addresses": [HOME], "plan": "free"}, "bob": {"plan": "paid"}}),
        ("users", {"ada": {"addresses": [HOME]}}),
        ("staff", {"v1": {"addresses": [HOME]}, "v2": {"addresses": []}}),
    ],
)
def test_a_list_inside_a_row_is_only_a_choice(
    read: Read, request: pytest.FixtureRequest, name: str, rows: dict[str, Any], is_large: bool
) -> None:
    document: dict[str, Any] = {name: rows}
    if is_large:
        request.getfixturevalue("small_records")
        document["filler"] = [0] * 500
    with pytest.raises(InvalidRequest, match=rf"{name} \(keyed by id\).*addresses; choose"):
        read(document)
    assert read(document, rows=name, skip_invalid=True).keys() == rows.keys() - {"c3"}


@pytest.mark.usefixtures("small_records")
def test_large_documents(read: Read, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = {f"c{number}": {"plan": "free"} for number in range(100)}
    with pytest.raises(InvalidRequest, match=r"--rows PATH: customers \(keyed"):
        read({"customers": rows})
    assert read({"customers": rows}, rows="customers") == rows
    assert read({"included": rows, "data": [HOME]}) == {"home": HOME}
    monkeypatch.setattr("dynamo.toolkit.inputs.wrapped_rows._OUTLINED_VALUES", 50)
    with pytest.raises(InvalidRequest, match="data, more; choose"):
        read({"data": [HOME], "other": dict.fromkeys(rows, 0), "more": [HOME]})
    monkeypatch.setattr("dynamo.toolkit.inputs.wrapped_rows._OUTLINED_VALUES", 1000)
    late = {"filler": [0] * 500, "staff": {"ada": {"rooms": [HOME]}, "bob": {"rooms": []}}}
    with pytest.raises(InvalidRequest, match=r"staff \(keyed"):
        read(late)


@pytest.mark.parametrize(
    "document",
    [
        {"data": {"total": 1, "items": [HOME]}, "meta": {"total": 1}},
        {"data": {"products": {"nodes": [HOME]}, "shop": {"name": "x"}}, "extensions": {}},
        {"responseHeader": {"status": 0}, "response": {"numFound": 1, "docs": [HOME]}},
        {"_embedded": {"orders": [HOME]}, "_links": {"self": {"href": 1}, "next": {"href": 2}}},
        {"api": {"v1": {"items": [HOME]}}},
        {"ns2:getResponse": {"orders": {"order": [HOME]}}},
        {"data": [HOME], "included": PLANS},
        {"n" * 1000: {"items": [HOME]}},
        {"data": [{"name": "no id"}, HOME], "included": PLANS},
    ],
)
def test_wrappers_are_not_keyed_rows(read: Read, document: dict[str, Any]) -> None:
    assert read(document, skip_invalid=True) == {"home": HOME}


def test_a_warning_names_the_other_reading(read: Read, caplog: pytest.LogCaptureFixture) -> None:
    assert read({"plans": [HOME], "customers": PLANS}) == {"home": HOME}
    assert "customers (keyed by id)" in caplog.text
    assert read({"catalog": {"products": [HOME]}, "shop": {"name": "x"}}) == {"home": HOME}
    assert "`.` if `catalog` is an id" in caplog.text


@pytest.mark.parametrize(
    ("document", "options", "problem"),
    [
        ({"c1": {"lines": [{}, HOME]}}, {"skip_invalid": True}, "c1.lines; choose"),
        ({"a": [HOME], "b": [{"name": "no id"}, HOME]}, {}, "a, b; choose"),
        ({"data": [], "included": PLANS}, {}, r"included \(keyed by id\), data; choose"),
        ({"errors": {"name": {"text": 1}, "age": {"text": 2}}}, {}, "unknown fields"),
        ({"customers": PLANS}, {"rows": "custmers"}, "choices are customers"),
        ({"customers": PLANS}, {"key": "email"}, "no field `email`"),
        ({"data": {"items": [HOME]}}, {"rows": "data"}, "--rows data.items"),
        (json.dumps(PLANS)[:-1], {"rows": "."}, "truncated"),
    ],
)
def test_refusals(read: Read, document: Any, options: dict[str, Any], problem: str) -> None:
    with pytest.raises(InvalidRequest, match=problem):
        read(document, **options)


def nest(name: str, value: Any) -> Any:
    for _ in range(7):
        value = {name: value}
    return value


@pytest.mark.slow
@pytest.mark.parametrize("rows", [None, "missing"])
@pytest.mark.parametrize(
    "build",
    [
        lambda: {"n" * 200_000: {str(number): [{}] for number in range(500)}},
        lambda: {"n" * 200_000: {f"a{number}": [HOME] for number in range(500)}},
        lambda: {"n" * 200_000: {f"a{number}s": PLANS for number in range(200)}},
        lambda: nest("n" * 400_000, {"a": [], "b": []}),
        lambda: {f"{number:050000}": {"a": 1} for number in range(100)},
        lambda: {"\ufdfa" * 100_000: {"a": [HOME], "b": [HOME]}},
    ],
    ids=["arrays", "arrays of rows", "keyed objects", "long names", "many long names", "ligatures"],
)
def test_the_search_takes_little_more_than_a_record(
    monkeypatch: pytest.MonkeyPatch, build: Callable[[], Any], rows: str | None, tmp_path: Path
) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", limit := 2 << 20)
    (tmp_path / "file").write_text(json.dumps(build()))
    tracemalloc.start()
    try:
        with pytest.raises(InvalidRequest) as caught:
            list(RowReader(ImportOptions(rows=rows)).read(str(tmp_path / "file")))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 2 * limit
    assert len(str(caught.value)) < 10_000
