"""The shared input layer: containers, encodings, tables, JSON, YAML, numbers and dates."""

import gzip
import io
import json
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from dynamo.toolkit.inputs import source
from dynamo.toolkit.inputs.dates import parse_datetime
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.numbers import parse_decimal, parse_integer
from dynamo.toolkit.inputs.records import read_records
from dynamo.toolkit.inputs.tables import MissingColumns
from dynamo.toolkit.inputs.text import read_text
from dynamo.toolkit.inputs.yaml_files import parse_yaml

PEOPLE = [{"id": "007", "name": "Zoë"}, {"id": "8", "name": "a, b"}]


def read(data: bytes, encoding: str | None = None) -> list[dict[str, Any]]:
    with source.open_source(io.BytesIO(data), encoding) as opened:
        return [record for _, record in read_records(opened, ["id"])]


def load_yaml(text: str) -> Any:
    return parse_yaml(text, "x.yml", lambda path: True).value


@pytest.mark.parametrize(
    "text",
    [
        'id,name\n007,Zoë\n8,"a, b"',
        'id, name\r007, Zoë\r8, "a, b"\r',
        "sep=;\nPeople;\n\nname;id;\r\nZoë;007;\r\n;;\r\na, b;8\r\n \r\n",
        "id\tname\n007\tZoë\n# second part\nid\tname\n8\ta, b\n",
        json.dumps(PEOPLE, indent=2, ensure_ascii=False),
        "\n// people\n" + "\r\n\r\n".join(map(json.dumps, PEOPLE)),
    ],
)
def test_layouts_encodings_and_gzip(text: str) -> None:
    for encoding in ("utf-8", "utf-8-sig"):
        assert read(text.encode(encoding)) == read(text.encode(encoding), "utf-8") == PEOPLE
    for encoding in ("utf-16", "utf-16-be", "utf-32", "cp1252"):
        assert read(text.encode(encoding), encoding) == PEOPLE
        assert read(gzip.compress(text.encode(encoding)), encoding) == PEOPLE


@pytest.mark.parametrize("ending", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("rows_above", [0, 5000])
@pytest.mark.parametrize(
    ("encoding", "name"), [("cp1250", "Łódź"), ("cp1252", "Zoë"), ("cp932", "山田")]
)
def test_another_encoding_must_be_declared(
    encoding: str, name: str, rows_above: int, ending: str
) -> None:
    data = ending.join(["id,name", *["1,a"] * rows_above, f"2,{name}", ""]).encode(encoding)
    with pytest.raises(InputError, match=f"line {rows_above + 2}: .*--encoding"):
        read(data, "utf-8")
    assert read(data, encoding)[-1] == {"id": "2", "name": name}


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32-le"])
@pytest.mark.parametrize("text", ["id\n1\n", "\r\nid\r\n1\r\n", '{"id": "1"}\n'])
def test_utf_16_without_a_byte_order_mark(text: str, encoding: str) -> None:
    with pytest.raises(InputError, match=r"--encoding.*utf-16-le"):
        read(text.encode(encoding), "utf-8")
    assert read(text.encode(encoding), encoding) == [{"id": "1"}]


def test_a_cell_may_hold_a_nul() -> None:
    assert read(b"id\n\0a\n") == [{"id": "\0a"}]


def test_concatenated_files_from_excel() -> None:
    parts = ["id,name\r\n007,Zoë\r\n", 'id,name\r\n8,"a, b"\r\n']
    assert read(b"".join(part.encode("utf-8-sig") for part in parts)) == PEOPLE


def test_a_command_without_the_option_does_not_suggest_it() -> None:
    with pytest.raises(InputError, match=r"line 1: .*save the file as UTF-8$"):
        read("id\n1\n".encode("utf-16"))


@pytest.mark.parametrize("encoding", ["nonsense", "hex"])
def test_an_unknown_encoding(encoding: str) -> None:
    with pytest.raises(InputError, match="unknown encoding"):
        read(b"id\n1\n", encoding)


def test_a_whole_text_is_plain_utf_8(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (file := tmp_path / "f").write_text("a: é\n", "utf-8-sig")
    assert read_text(file) == "a: é\n"
    for content, line in (b"a: 1\nb: \xe9\n", 2), (gzip.compress(b"a: 1\n"), 1):
        file.write_bytes(content)
        with pytest.raises(InputError, match=f"line {line}: it is not UTF-8"):
            read_text(file)
    monkeypatch.setattr("dynamo.toolkit.inputs.text.TEXT_BYTES_MAX", 3)
    with pytest.raises(InputError, match="it has over"):
        read_text(file)


def test_a_one_line_array_may_exceed_the_record_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source, "RECORD_CHARS_MAX", 100)
    assert read(gzip.compress(json.dumps(PEOPLE * 200).encode())) == PEOPLE * 200


@pytest.mark.parametrize(
    ("data", "line"),
    [
        (b"id,name\n1,a\n2\n", 3),
        (b'id,name\n1,"a\nb"\n2,b,c\n', 4),
        (b'id,name\n1,"a\n2,b\n', 2),
        (b"id,name,name\n1,a,b\n", None),
        (b"id\n\xc3\xab\n\xeb\n", 3),
        (b'{"id": 1}\n\n{"id": 2\n{"id": 3}\n', 3),
        (b'[{"id": 1},\n{"id": 2}', 2),
        (b"[1, 2]", 1),
        pytest.param(b'{"id":' + b"[" * 100_000, 1, id="unclosed nesting"),
        pytest.param(b'{"id":' + b"[" * 600 + b"]" * 600 + b"}", 1, id="deep nesting"),
        pytest.param(gzip.compress(b"id\n1\n")[:-4], None, id="truncated gzip"),
        (b"PK\x03\x04", None),
    ],
)
def test_bad_input_is_refused_with_its_line(data: bytes, line: int | None) -> None:
    with pytest.raises(InputError) as caught:
        read(data)
    assert caught.value.line == line


def test_a_data_row_is_not_taken_for_the_header() -> None:
    with pytest.raises(MissingColumns):
        read(b"state,name\nHI,Hawaii\nID,Idaho\nIL,Illinois\n")


def test_yaml_merge_precedence_and_exponents() -> None:
    text = "{x: 1e-3, <<: [{x: 1, y: '1e3'}, {y: 2, z: 3}]}"
    assert load_yaml(text) == {"x": 0.001, "y": "1e3", "z": 3}


@pytest.mark.parametrize("text", ["[" * 200, "&a [*a]", "&a {<<: *a}"])
def test_deep_yaml_is_refused(text: str) -> None:
    with pytest.raises(InputError, match="nested too deeply"):
        load_yaml(text)


@pytest.mark.parametrize("template", ["[%s]", "{<<: [%s]}"])
def test_alias_expansion_is_bounded(template: str) -> None:
    lines = [f"a{n + 1}: &a{n + 1} " + template % ", ".join([f"*a{n}"] * 20) for n in range(5)]
    with pytest.raises(InputError, match="aliases expand"):
        load_yaml("\n".join(["a0: &a0 {x: 1}", *lines]))


@pytest.mark.parametrize("text", ["-1234.5", "(1,234.50)", "1.234,5-", "−1 234,5 €", "-1.2345e3"])
def test_number_notations(text: str) -> None:
    assert parse_decimal(text) == Decimal("-1234.5")


def test_ambiguous_and_invalid_numbers() -> None:
    assert (parse_integer("1,200"), parse_decimal("1,200", ";")) == (1200, Decimal("1.2"))
    for text in ("1,200", "nan", "", "1,2,3"):
        with pytest.raises(ValueError):
            parse_decimal(text)
    for text in ("1.000", "1.5"):
        with pytest.raises(ValueError):
            parse_integer(text)


@pytest.mark.parametrize(
    "text", ["2010/12/01 8:26", "1 Dec 2010 8:26 AM", "2010-12-01T09:26+01:00", "1291191960"]
)
def test_date_notations(text: str) -> None:
    assert parse_datetime(text, day_first=True) == datetime(2010, 12, 1, 8, 26)


@pytest.mark.parametrize("text", ["", "8:26", "Dec 2010", "12/13/2010"])
def test_incomplete_and_inconsistent_dates_are_refused(text: str) -> None:
    with pytest.raises(ValueError):
        parse_datetime(text, day_first=True)
