"""A record with too many elements is refused unparsed, and storable ones still pass."""

import io
import json
import shutil
import zipfile
from importlib.util import find_spec
from typing import Any

import openpyxl
import pyarrow
import pyarrow.parquet
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.toolkit.inputs import sizes
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.records import read_records
from dynamo.toolkit.inputs.source import PIECE_CHARS, open_source


def read(data: bytes | io.BytesIO) -> list[dict[str, Any]]:
    with open_source(io.BytesIO(data) if isinstance(data, bytes) else data) as source:
        return [record for _, record in read_records(source, ["id"])]


@pytest.fixture
def small_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 2 << 20)


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize(
    ("start", "element"),
    [
        (b'{"id": 1}\n{"v": [', b"{},"),
        (b'{"id": 1}\n{"v": [', b"[1, 2, 3, 4],\n"),
        (b'{"id": 1}\n{', b'"a\\"":1,'),
        (b'{"Items": [\n{"v": [', b"{},"),
        (b"id,v\n1", b",b"),
        (b'id,v\n1,"[', b"{},"),
        (b"id,v\n1", b',"b\n",,,,'),
    ],
)
def test_a_dense_record_is_refused_before_its_end_is_read(start: bytes, element: bytes) -> None:
    stream = io.BytesIO(start + element * (4_000_000 // len(element)))
    with pytest.raises(InputError) as caught:
        read(stream)
    assert (caught.value.line, caught.value.problem) == (2, sizes.TOO_MANY_ELEMENTS)
    assert stream.tell() < 1 << 20


def test_a_header_with_too_many_columns() -> None:
    with pytest.raises(InputError) as caught:
        read(b"id" + b",c" * sizes.COLUMNS_MAX + b"\n")
    assert (caught.value.line, caught.value.problem) == (1, sizes.TOO_MANY_COLUMNS)


@pytest.mark.slow
def test_the_densest_value_of_1_mib_passes() -> None:
    assert len(read(b'{"v": [' + b"{}, " * (1 << 20) + b"{}]}")[0]["v"]) == (1 << 20) + 1


@pytest.mark.usefixtures("small_limit")
def test_punctuation_in_strings_and_later_records_does_not_count() -> None:
    records = [{"id": '{,["\\' * 60_000}, *[{"id": [1] * 100}] * 2000]
    assert read(json.dumps(records).encode()) == records


@given(st.text('"\\,[a', max_size=8), st.integers(0, 20))
def test_a_text_may_be_cut_anywhere(string: str, cut: int) -> None:
    text, meter = json.dumps([string, ""])[:-3], sizes.JsonMeter()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 1000)
        for part in (text[:cut], text[cut:], '"' + "," * 40 + '"'):
            meter.add(part)
        assert not meter.is_over
        meter.add("," * 40)
        assert meter.is_over


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize("indent", [None, 1])
def test_a_large_scan_is_read_item_by_item(indent: int | None) -> None:
    items = [{"id": {"N": str(number)}} for number in range(20_000)]
    scan = {"Count": len(items), "Items": items, "NextToken": "more"}
    *pages, last = read(json.dumps(scan, indent=indent).encode())
    assert pages == [{"Items": [item]} for item in items]
    assert last == {**scan, "Items": []}


def test_long_lines_keep_their_content_and_numbers() -> None:
    long = "é" * (2 * PIECE_CHARS)
    assert read(f"id,v\r\n1,{long}\r\n2,{long}".encode()) == [{"id": n, "v": long} for n in "12"]
    with pytest.raises(InputError) as caught:
        read(f"id,v\n1,{long}\n2,".encode() + b"\xff\n")
    assert caught.value.line == 3


@pytest.mark.slow
@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize("small_rows", [0, 100])
@pytest.mark.parametrize("element", [0, [], {"a": 1}], ids=str)
def test_a_dense_parquet_row(small_rows: int, element: object) -> None:
    values, file = [[element]] * small_rows + [[element] * 40_000], io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"id": range(len(values)), "v": values}), file)
    with pytest.raises(InputError, match=f"row {small_rows + 1}.*too many elements"):
        read(file.getvalue())


@pytest.fixture(params=["linux", "macos"])
def any_platform(request, tmp_path, monkeypatch) -> None:
    """Without /proc, the probe gets no memory limit from the kernel."""
    if request.param == "macos":
        shutil.copy(find_spec("programs.imitated_macos").origin, tmp_path / "sitecustomize.py")
        monkeypatch.syspath_prepend(tmp_path)


@pytest.mark.slow
@pytest.mark.usefixtures("any_platform")
def test_each_use_of_a_parquet_dictionary_counts(monkeypatch) -> None:
    def write(offsets: list[int]) -> bytes:
        texts, file = pyarrow.DictionaryArray.from_arrays([0] * 64, [text]), io.BytesIO()
        structs = pyarrow.StructArray.from_arrays([texts], ["text"])
        column = pyarrow.ListArray.from_arrays(offsets, structs)
        pyarrow.parquet.write_table(pyarrow.table({"id": offsets[1:], "v": column}), file)
        return file.getvalue()

    text = "a" * (1 << 19)
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 20 << 20)
    assert [row["v"] for row in read(write([*range(65)]))] == [[{"text": text}]] * 64
    with pytest.raises(InputError, match=r"row 2 .*too many"):
        read(write([0, 1, 64]))


@pytest.mark.slow
def test_a_parquet_batch_that_takes_too_long_is_refused(tmp_path, monkeypatch) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import itertools, time, pyarrow.parquet\n"
        "time.process_time = itertools.count().__next__\n"
        "pyarrow.parquet.ParquetFile.iter_batches = lambda *_, **__: time.sleep(60)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    pyarrow.parquet.write_table(pyarrow.table({"id": [1]}), file := io.BytesIO())
    with pytest.raises(InputError, match=r"row 1 .*damaged file"):
        read(file.getvalue())


@pytest.mark.slow
@pytest.mark.usefixtures("any_platform")
def test_a_huge_parquet_row_among_small_ones_is_never_decoded(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 20 << 20)
    offsets = [*range(101), 4_000_100]
    column = pyarrow.ListArray.from_arrays(offsets, pyarrow.repeat(0, offsets[-1]))
    pyarrow.parquet.write_table(pyarrow.table({"id": range(101), "v": column}), tmp_path / "f")
    monkeypatch.delattr(pyarrow.parquet.ParquetFile, "iter_batches")
    with pytest.raises(InputError, match=r"row 101.*too many"), open_source(tmp_path / "f") as file:
        list(read_records(file, ["id"]))


@pytest.mark.slow
@pytest.mark.usefixtures("any_platform")
def test_a_large_parquet_group_of_small_rows_is_read(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 20 << 20)
    rows = [{"id": number, "v": [number] * 400} for number in range(1000)]
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), tmp_path / "f")
    with open_source(tmp_path / "f") as file:
        assert [record for _, record in read_records(file, ["id"])] == rows


def encode_thrift_integer(number: int) -> bytes:
    number *= 2
    groups = [number >> shift & 127 for shift in range(0, number.bit_length(), 7)]
    return bytes([*(each | 128 for each in groups[:-1]), groups[-1]])


@pytest.mark.slow
@pytest.mark.usefixtures("any_platform")
def test_a_parquet_footer_that_understates_a_page_is_not_believed(monkeypatch) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 16 << 20)
    options, file = {"use_dictionary": False, "write_statistics": False}, io.BytesIO()
    table = pyarrow.table({"id": ["a" * (20 << 20)]})
    pyarrow.parquet.write_table(table, file, compression="zstd", **options)
    size = pyarrow.parquet.read_metadata(file).row_group(0).total_byte_size
    forged = file.getvalue().replace(*map(encode_thrift_integer, (size, 1 << 20)))
    assert pyarrow.parquet.read_metadata(io.BytesIO(forged)).row_group(0).total_byte_size == 1 << 20
    monkeypatch.delattr(pyarrow.parquet.ParquetFile, "iter_batches")
    with pytest.raises(InputError, match=r"row 1 .*damaged file"):
        read(forged)


def test_a_dense_workbook_row() -> None:
    workbook, plain, dense = openpyxl.Workbook(), io.BytesIO(), io.BytesIO()
    workbook.active.append(["id"])
    workbook.save(plain)
    row = b"<row>" + b"<c><v>1</v></c>" * 50_000 + b"</row></sheetData>"
    with zipfile.ZipFile(plain) as source, zipfile.ZipFile(dense, "w") as target:
        for name in source.namelist():
            target.writestr(name, source.read(name).replace(b"</sheetData>", row))
    with pytest.raises(InputError, match="too many elements"):
        read(dense.getvalue())
