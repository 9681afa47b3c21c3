"""`--type` converts the cells of a column, and refuses those that have two readings."""

import io
import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import openpyxl
import pytest

from dynamo.errors import InvalidRequest
from dynamo_client import MSGPACK
from dynamo_client.transfer.column_types import parse_type_options
from dynamo_client.transfer.reader import ImportOptions, RowReader


def read(file: Path, content: str | bytes, types: dict[str, str], **options: Any) -> list[Any]:
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    rows = RowReader(ImportOptions(types=types, **options)).read(str(file))
    return [MSGPACK.decode(row.payloads[0]) for row in rows]


@pytest.mark.parametrize(
    ("declared", "separator", "cell", "value"),
    [
        ("decimal", ",", "19.90", Decimal("19.90")),
        ("decimal", ",", "265,0", Decimal("265.0")),
        ("decimal", ",", "$1,234.50", Decimal("1234.50")),
        ("decimal", ",", "1.234", Decimal("1.234")),
        ("decimal", ";", "1,234", Decimal("1.234")),
        ("decimal:comma", ";", "1.234", Decimal(1234)),
        ("decimal:point", ";", "1,234", Decimal(1234)),
        ("decimal", ",", " ", None),
        ("float", ";", "1.234,5", 1234.5),
        ("int", ",", "265,0", 265),
        ("int:point", ",", "-1,200", -1200),
        ("bool", ",", "FALSE", False),
        ("text", ",", "007", "007"),
        ("date", ",", "2024-02-01", date(2024, 2, 1)),
        ("date", ";", "01.02.2024", date(2024, 2, 1)),
        ("date:dmy", ",", "1/2/2024", date(2024, 2, 1)),
        ("date:mdy", ",", "1/2/2024", date(2024, 1, 2)),
        ("datetime", ",", "2024-02-01 08:30", datetime(2024, 2, 1, 8, 30)),
        ("datetime", ",", "2024-02-01T08:30+01:00", datetime(2024, 2, 1, 7, 30, tzinfo=UTC)),
    ],
)
def test_a_cell_gets_its_type(
    tmp_path: Path, declared: str, separator: str, cell: str, value: object
) -> None:
    content = f'id{separator}Unit Price\n01{separator}"{cell}"\n'
    (row,) = read(tmp_path / "f", content, {"unit_price": declared})
    assert row == {"id": "01", "Unit Price": value}
    assert type(row["Unit Price"]) is type(value)


@pytest.mark.parametrize(
    ("declared", "separator", "cell", "problem"),
    [
        ("decimal", ",", "1,234", "decimal:point or decimal:comma"),
        ("float", ";", "1.234", "float:point or float:comma"),
        ("int", ",", "1.000", "int:point or int:comma"),
        ("int", ",", "1.5", "whole number"),
        ("float", ",", "nan", "not a number"),
        ("bool", ",", "maybe", "not a boolean"),
        ("date", ",", "1/2/2024", "date:dmy or date:mdy"),
        ("date:mdy", ",", "31/1/2024", "date order"),
        ("date", ",", "2024-02-01 08:30", "time of day"),
    ],
)
def test_another_cell_makes_its_row_invalid(
    tmp_path: Path, declared: str, separator: str, cell: str, problem: str
) -> None:
    content = f'id{separator}v\na{separator}\nb{separator}"{cell}"\n'
    with pytest.raises(InvalidRequest, match=f"line 3: `v`.*{problem}"):
        read(tmp_path / "f", content, {"v": declared})
    rows = read(tmp_path / "f", content, {"v": declared}, skip_invalid=True)
    assert rows == [{"id": "a", "v": None}]


def test_a_workbooks_cells_have_no_notation(tmp_path: Path) -> None:
    workbook, file = openpyxl.Workbook(), io.BytesIO()
    workbook.active.append(["id", "price", "day"])
    workbook.active.append([7, 1.234, datetime(2024, 2, 1)])
    workbook.save(file)
    types = {"id": "text", "price": "decimal:comma", "day": "date:mdy"}
    assert read(tmp_path / "f", file.getvalue(), types) == [
        {"id": "7", "price": Decimal("1.234"), "day": date(2024, 2, 1)}
    ]


@pytest.mark.parametrize(
    ("content", "option", "problem"),
    [
        ("id,v\na,1\n", "w=int", "no column `w`.*id, v"),
        ("id,v\na,1\n", "v=money", "unknown type"),
        ("id,v\na,1\n", "v=int:dmy", "unknown type"),
        ("id,v\na,1\n", "v", "COLUMN=TYPE"),
        ('{"id": "a", "v": "1"}', "v=int", "not CSV or XLSX"),
        ("key,value,value_format\na,1,string\n", "value=int", "is an export"),
    ],
)
def test_an_unusable_declaration(tmp_path: Path, content: str, option: str, problem: str) -> None:
    with pytest.raises(InvalidRequest, match=problem):
        read(tmp_path / "f", content, parse_type_options([option]), skip_invalid=True)


def test_only_local_dates_need_dateutil(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "dateutil", None)
    types = {"value": "date"}
    assert read(tmp_path / "f", "key,value\na,2024-01-31\n", types) == [date(2024, 1, 31)]
    with pytest.raises(InvalidRequest, match="pip install python-dateutil"):
        read(tmp_path / "f", "key,value\na,31 Jan 2024\n", types, skip_invalid=True)
