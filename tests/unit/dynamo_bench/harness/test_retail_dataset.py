"""Reading and converting the Online Retail data."""

import gzip
import hashlib
import zipfile
from datetime import datetime
from pathlib import Path

import pytest
from openpyxl import Workbook

from dynamo_bench.harness.retail.dataset import (
    HEADER,
    SAMPLE,
    BadRetailFile,
    group_invoices,
    read_rows,
    rows_digest,
    write_rows,
)
from dynamo_bench.performance.retail import download

ROW_A = ("1", "85123A", 'A "HEART", WHITE', "6", "2010-12-01 08:26:00", "2.55", "17850.0", "France")
ROW_B = ("2", "71053", "", "-1", "2010-12-01 08:28:00", "0.0", "", "EIRE")


def test_the_sample_is_the_first_20_000_lines() -> None:
    rows = list(read_rows(SAMPLE))
    assert len(rows) == 20_000
    assert rows[0][:3] == ("536365", "85123A", "WHITE HANGING HEART T-LIGHT HOLDER")
    assert len(list(read_rows(SAMPLE, 7))) == 7


def test_lines_of_an_invoice_are_gathered_in_order() -> None:
    later = (ROW_A[0], *ROW_B[1:])
    grouped = group_invoices([ROW_A, ROW_B, later])
    assert [(invoice.number, invoice.rows) for invoice in grouped] == [
        ("1", [ROW_A, later]),
        ("2", [ROW_B]),
    ]


def test_written_file_is_deterministic_and_readable(tmp_path: Path) -> None:
    for name in ("a.csv.gz", "b.csv.gz"):
        write_rows(tmp_path / name, [ROW_A, ROW_B])
    assert list(read_rows(tmp_path / "a.csv.gz")) == [ROW_A, ROW_B]
    assert (tmp_path / "a.csv.gz").read_bytes() == (tmp_path / "b.csv.gz").read_bytes()


def test_digest_depends_on_order_and_field_boundaries() -> None:
    assert rows_digest([ROW_A, ROW_B])[0] == 2
    assert rows_digest([ROW_A, ROW_B]) != rows_digest([ROW_B, ROW_A])
    assert rows_digest([("a", "b")]) != rows_digest([("ab", "")])
    assert rows_digest([]) == (0, hashlib.sha256().hexdigest())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "expected a header with InvoiceNo"),
        ("a,b\r\n", "expected a header with InvoiceNo"),
        (",".join(HEADER) + "\r\n1,2\r\n", r"line 2: 2 fields, but the header has 8"),
    ],
)
def test_malformed_file_is_rejected(tmp_path: Path, text: str, message: str) -> None:
    file = tmp_path / "x.csv.gz"
    file.write_bytes(gzip.compress(text.encode()))
    with pytest.raises(BadRetailFile, match=message):
        list(read_rows(file))


def test_a_truncated_file_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "x.csv.gz"
    file.write_bytes(b"InvoiceNo")
    with pytest.raises(BadRetailFile, match="csv"):
        list(read_rows(file))
    file.write_bytes(SAMPLE.read_bytes()[:1000])
    with pytest.raises(BadRetailFile, match="csv"):
        list(read_rows(file))


def spreadsheet(path: Path) -> Path:
    """Write both rows like the published workbook: shared strings and unformatted numbers."""
    workbook = Workbook()
    sheet = workbook.worksheets[0]
    sheet.append(HEADER)
    sheet.append([1, "85123A", ROW_A[2], 6, datetime(2010, 12, 1, 8, 26), 2.55, 17850, "France"])
    sheet.append([2, 71053, None, -1, 40513.352777777778, 0, None, "EIRE"])
    workbook.save(path)
    return path


def test_the_spreadsheet_becomes_the_same_rows(tmp_path: Path) -> None:
    assert list(read_rows(spreadsheet(tmp_path / "x.xlsx"))) == [ROW_A, ROW_B]


def read_first_date(file: Path, dates: list[str]) -> str:
    write_rows(file, [(*ROW_A[:4], date, *ROW_A[5:]) for date in dates])
    (row,) = read_rows(file, 1)
    return row[4]


@pytest.mark.parametrize(
    ("dates", "first"),
    [
        (["12/1/2010 8:26"], "2010-12-01 08:26:00"),
        (["1/12/2010 8:26"], "2010-12-01 08:26:00"),
        (["1/2/2024", "13/2/2024"], "2024-02-01 00:00:00"),
        (["1/2/2024", "1/13/2024"], "2024-01-02 00:00:00"),
    ],
)
def test_the_whole_file_decides_the_date_order(
    tmp_path: Path, dates: list[str], first: str
) -> None:
    assert read_first_date(tmp_path / "x", dates) == first


def test_an_ambiguous_date_is_refused(tmp_path: Path) -> None:
    with pytest.raises(BadRetailFile, match="line 2: '1/2/2011'"):
        read_first_date(tmp_path / "x", ["1/2/2011"])


def test_fetching_accepts_only_the_rows_expected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sheet = spreadsheet(tmp_path / "Online Retail.xlsx")
    published, target = tmp_path / "online+retail.zip", tmp_path / "made" / "x.csv.gz"
    with zipfile.ZipFile(published, "w") as archive:
        archive.write(sheet, sheet.name)
    with pytest.raises(BadRetailFile, match=r"expected 541909 rows with SHA-256 .* got 2 rows"):
        download.fetch(target, str(published))
    assert not target.exists()

    count, digest = rows_digest([ROW_A, ROW_B])
    monkeypatch.setattr(download, "ROWS", count)
    monkeypatch.setattr(download, "ROWS_SHA256", digest)
    assert download.fetch(target, str(published))
    assert not download.fetch(target, "nowhere")
    assert list(read_rows(target)) == [ROW_A, ROW_B]
    assert [file.name for file in target.parent.iterdir()] == ["x.csv.gz"]


def test_european_csv_with_a_total_row(tmp_path: Path) -> None:
    line = '1;85123A;A "HEART", WHITE;6;01.12.2010 08:26;2,55;17850,0;France'
    (tmp_path / "x.csv").write_text("\n".join([";".join(HEADER), line, "Total;;;6;;2,55;;"]))
    assert list(read_rows(tmp_path / "x.csv")) == [ROW_A]
