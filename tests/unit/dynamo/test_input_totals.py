"""A row that may hold totals or units is neither imported nor dropped unless the user says so."""

import io
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import openpyxl
import pytest

from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs.totals import LISTED_MAX
from dynamo_client.transfer.reader import ImportOptions, RowReader

HEADER = "id,name,units,price\n"
ROWS = "a,Ann,2,1000.50\nb,Bob,3,200\n"
SALES = HEADER + ROWS


def read_keys(file: Path, content: str | bytes, **options: Any) -> list[str]:
    file.write_bytes(content.encode() if isinstance(content, str) else content)
    reader = RowReader(ImportOptions(**{"key": "id", **options}))
    return [row.key.decode() for row in reader.read(str(file))]


@pytest.mark.parametrize(
    ("content", "line"),
    [
        (SALES + "Total,,5,1200.5", 4),
        (SALES + 'GRAND TOTAL:,-,,"£1,200.50"', 4),
        (SALES + ",Summe,5,600.25", 4),
        (SALES + "All,,5,", 4),
        (SALES + "Total sales,EUR,7,1", 4),
        (SALES + "Total,,,", 4),
        (SALES + "3,Total,=SUM(C2:C3),1200.5", 4),
        (HEADER + "Total,,5,1200.5\n" + ROWS, 2),
        (HEADER + ",,,$\n" + ROWS, 2),
        ("time,length,id\ns,m,\n1,2,a\n3,4,b\n", 2),
        (HEADER + "-,-,pcs,EUR\n" + ROWS, 2),
        (HEADER + "Unit,,m2,in EUR\n" + ROWS, 2),
        (HEADER + "(code),(text),[1000 pcs],(€)\n" + ROWS, 2),
    ],
)
def test_the_user_decides(
    content: str, line: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (file := tmp_path / "f").write_text(content)
    rows = RowReader(ImportOptions(key="id", skip_invalid=True)).read(str(file))
    with pytest.raises(InvalidRequest, match=f"line {line} .*--keep-totals.*--skip-totals"):
        next(rows)
    assert read_keys(file, content, skip_totals=True) == ["a", "b"]
    assert f"line {line} " in caplog.text


@pytest.mark.parametrize(
    "content",
    [
        "id,name\n1,Staff\n2,Members\n3,All\n",
        "id,name,year\n1,Alien,1979\n2,Total Recall,1990\n",
        "id\nroot\n1\ntotal\n",
        "id,price\nmug,free\npot,3\n",
        "id,size\nmug,XL\nSKU1,42\n",
        "id,size\nmug,XL\n12b,42\n",
        "id,parent\nadmin,\n1001,7\n",
        "id,width,height\nroot,-,-\n2,3,4\n",
        SALES + "Total,Energy,5,1\n",
    ],
)
def test_ordinary_rows_need_no_option(content: str, tmp_path: Path) -> None:
    keys = [line.partition(",")[0] for line in content.splitlines()[1:]]
    assert read_keys(tmp_path / "f", content) == keys
    assert read_keys(tmp_path / "f", content, skip_totals=True) == keys


def test_exports_and_keep_totals_lose_no_row(tmp_path: Path) -> None:
    assert read_keys(tmp_path / "f", SALES + "Total,,5,", keep_totals=True) == ["a", "b", "Total"]
    export = "key,value,value_format\na,1,json\ntotal,1,json\n"
    assert read_keys(tmp_path / "f", export, key=None) == ["a", "total"]
    with pytest.raises(InvalidRequest, match="either"):
        read_keys(tmp_path / "f", SALES, keep_totals=True, skip_totals=True)


def test_no_row_of_a_pipe_precedes_the_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    content = HEADER + ROWS * 5000 + "Total,,25000,\n"
    monkeypatch.setattr(sys, "stdin", SimpleNamespace(buffer=io.BytesIO(content.encode())))
    with pytest.raises(InvalidRequest, match="line 10002"):
        next(RowReader(ImportOptions(key="id")).read("-"))


def test_a_missing_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    with pytest.raises(InvalidRequest, match="TMPDIR"):
        read_keys(tmp_path / "f", SALES)
    assert read_keys(tmp_path / "f", SALES, keep_totals=True) == ["a", "b"]


def test_a_workbook(tmp_path: Path) -> None:
    workbook, file = openpyxl.Workbook(), io.BytesIO()
    for row in (["id", "price"], ["a", 0.1], ["b", 0.2], ["Total", "=SUM(B2:B3)"]):
        workbook.active.append(row)
    workbook.save(file)
    with pytest.raises(InvalidRequest, match="line 4"):
        read_keys(tmp_path / "f", file.getvalue())
    assert read_keys(tmp_path / "f", file.getvalue(), skip_totals=True) == ["a", "b"]


def test_a_message_names_only_the_first_rows(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    groups = "".join(f"k{n},{n}\nk{n} Total,{n}\n" for n in range(1, 21))
    keys = read_keys(tmp_path / "f", f"id,units\n{groups}Grand Total,210\n", skip_totals=True)
    assert keys == [f"k{n}" for n in range(1, 21)]
    assert caplog.text.count("line ") == LISTED_MAX
    assert "and 11 more" in caplog.text
