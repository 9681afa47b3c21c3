"""Compressed files are read correctly, or refused before they take much time or memory."""

import gzip
import io
import lzma
import struct
import tarfile
import zipfile
import zlib
from collections.abc import Callable
from typing import Any

import openpyxl
import pyarrow
import pyarrow.parquet
import pytest
import zstandard

from dynamo.toolkit.inputs import compression, json_files, sizes
from dynamo.toolkit.inputs.compression import ExpandsTooFar, inflate
from dynamo.toolkit.inputs.dates import parse_datetime
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.numbers import parse_decimal, parse_integer
from dynamo.toolkit.inputs.records import read_records
from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.inputs.yaml_files import parse_yaml

TEXT = b"id\n" + b"".join(b"%d\n" % number for number in range(2000))


def read(data: bytes) -> list[dict[str, Any]]:
    with open_source(io.BytesIO(data)) as source:
        return [record for _, record in read_records(source, ["id"])]


def build_zip(content: bytes, method: int = zipfile.ZIP_DEFLATED) -> bytes:
    with zipfile.ZipFile(file := io.BytesIO(), "w", method) as archive:
        archive.writestr("a.csv", content)
        archive.writestr("__MACOSX/._a.csv", b"")
    return file.getvalue()


def build_workbook(part: str, old: bytes, new: bytes) -> bytes:
    workbook, plain, changed = openpyxl.Workbook(), io.BytesIO(), io.BytesIO()
    workbook.active.append(["id"])
    workbook.save(plain)
    with zipfile.ZipFile(plain) as source, zipfile.ZipFile(changed, "w", 8) as target:
        for name in source.namelist():
            content = source.read(name)
            target.writestr(name, content.replace(old, new + old) if part in name else content)
    return changed.getvalue()


@pytest.mark.parametrize(
    "packed",
    [
        gzip.compress(TEXT[:9]) + gzip.compress(TEXT[9:]) + bytes(20),
        build_zip(TEXT),
        zstandard.compress(TEXT[:9]) + zstandard.compress(TEXT[9:]),
        b"".join([struct.pack("<II", 0x184D2A5F, 0), zstandard.compress(TEXT)] * 2),
    ],
    ids=["gzip members", "zip", "frames", "skippable frames"],
)
def test_every_container_is_read_whole(packed: bytes) -> None:
    assert read(packed)[-2000:] == read(TEXT)
    with pytest.raises(InputError, match="damaged or truncated"):
        read(packed[:-30])


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("method", [zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA, zipfile.ZIP_ZSTANDARD])
def test_a_zip_member_of_another_method_is_read_and_checked(method: int) -> None:
    content = TEXT + TEXT[3:] * 20
    packed = build_zip(content, method)
    assert read(packed) == read(content)
    checksum = struct.pack("<I", zlib.crc32(content))
    for damaged in packed[:200] + bytes(8) + packed[208:], packed.replace(checksum, bytes(4)):
        with pytest.raises(InputError, match="damaged or truncated"):
            read(damaged)


@pytest.mark.parametrize(
    ("packed", "cause"),
    [
        (build_zip(TEXT).replace(b"\0\0\x08\0", b"\0\0\x09\0"), "method is not supported"),
        (gzip.compress(gzip.compress(TEXT)), "compressed twice"),
        (build_zip(gzip.compress(TEXT)), "compressed twice"),
        (gzip.compress(build_zip(TEXT)), "compressed twice"),
        (lzma.compress(TEXT), "xz"),
        (gzip.compress(tarfile.TarInfo("a.csv").tobuf() + TEXT), "tar"),
        (b"\x28\xb5\x2f\xfd\x00\xa0\x09\x00\x00a", "window"),
    ],
    ids=range(7),
)
def test_an_unsupported_container_is_named(packed: bytes, cause: str) -> None:
    with pytest.raises(InputError, match=cause):
        read(packed)


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize(
    "pack",
    [
        zstandard.compress,
        lambda content: build_zip(content, zipfile.ZIP_BZIP2),
        lambda content: build_zip(content, zipfile.ZIP_LZMA),
    ],
    ids=["zstandard", "bzip2", "lzma"],
)
def test_a_file_that_expands_too_far_is_refused(
    pack: Callable[[bytes], bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compression, "FREE_BYTES", 0)
    content = b"id\n" + b"a" * (2 << 20)
    with pytest.raises(InputError, match="expand to over"):
        read(pack(content))
    assert read(gzip.compress(content)) == read(build_zip(content)) == read(content)


def test_a_compressed_workbook_is_read() -> None:
    workbook = build_workbook("sheet1", b"</sheetData>", b'<row r="2"><c><v>1</v></c></row>')
    assert read(build_zip(workbook)) == read(gzip.compress(workbook)) == [{"id": 1}]


def test_a_zip_member_cannot_claim_a_higher_limit() -> None:
    packed = bytearray(build_zip(TEXT, zipfile.ZIP_BZIP2))
    struct.pack_into("<I", packed, packed.index(b"PK\x01\x02") + 20, 1 << 30)
    with pytest.raises(InputError, match="damaged"):
        read(bytes(packed))


def test_a_long_zip_directory_is_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compression, "DIRECTORY_BYTES_MAX", 100)
    with pytest.raises(InputError, match="too many files"):
        read(build_zip(TEXT))


@pytest.mark.parametrize(
    ("record", "filler"),
    [
        *[(b'{"id": "1"}\n', each) for each in (b"\n", b"# a\n", b",", b"[]")],
        *[(b"1,a\n", each) for each in (b"\n", b"# a\n", b",\n", b"id,v\n")],
    ],
)
def test_a_long_gap_between_records_is_refused(
    record: bytes, filler: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sizes, "SKIPPED_LINES_MAX", 100)
    header = b"" if record.startswith(b"{") else b"id,v\n"
    assert len(read(header + (record + filler * 40) * 5)) == 5
    with pytest.raises(InputError, match="too many blank lines"):
        read(header + record + filler * 200)


def test_inflate_stops_at_its_limit() -> None:
    packed = zlib.compress(content := bytes(17 << 20), 1)
    assert inflate(packed, len(content)) == content
    with pytest.raises(ExpandsTooFar):
        inflate(packed, len(content) - 1)
    for damaged in (zlib.compress(TEXT)[:-1], zlib.compress(TEXT) + b"a", TEXT, b""):
        with pytest.raises(ValueError, match=r"length|header"):
            inflate(damaged, len(TEXT))


@pytest.mark.parametrize(
    ("part", "old", "new", "problem"),
    [
        ("styles", b"</cellXfs>", b"<xf/>" * 200_000, "too large"),
        ("sheet1", b"</t>", b"a" * (2 << 20), "too many elements"),
        ("sheet1", b"<worksheet", b'<!DOCTYPE a [<!ENTITY b "c">]>', "entities"),
        ("sheet1", b"</sheetData>", b'<row r="2000000000"><c><v>1</v></c></row>', "blank lines"),
    ],
    ids=["styles", "text", "entity", "row number"],
)
def test_a_small_workbook_with_huge_content_is_refused(
    part: str, old: bytes, new: bytes, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sizes, "SKIPPED_LINES_MAX", 100)
    with pytest.raises(InputError, match=problem):
        read(build_workbook(part, old, new))


@pytest.mark.compiled
@pytest.mark.slow
def test_a_repeated_parquet_value_is_decoded_in_small_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 4 << 20)
    values, file = pyarrow.DictionaryArray.from_arrays([0] * 200, ["a" * 100_000]), io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.table({"id": values}), file, store_schema=False)
    before = pyarrow.total_allocated_bytes()
    with open_source(io.BytesIO(file.getvalue())) as source:
        records = read_records(source, ["id"])
        assert next(records) == (1, {"id": "a" * 100_000})
        assert pyarrow.total_allocated_bytes() - before < 4 << 20


def test_a_dense_document_is_not_parsed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_files, "DOCUMENT_MEMORY_BYTES_MAX", 2 << 20)
    document = b"[" + b"{}," * 50_000 + b"{}]"
    with pytest.raises(ValueError, match=r"would take over.*DYNAMO_MANIFEST_MIB"):
        json_files.parse_json(document)
    monkeypatch.setenv("DYNAMO_MANIFEST_MIB", "100")
    assert len(json_files.parse_json(document)) == 50_001


@pytest.mark.parametrize("parse", [parse_decimal, parse_integer, parse_datetime])
@pytest.mark.parametrize("text", ["9" * 1_000_000, "1e999", "1 " * 500_000], ids=range(3))
def test_a_huge_number_gets_a_short_message(parse: Callable[[str], object], text: str) -> None:
    with pytest.raises(ValueError, match=r"^.{,100}$"):
        parse(text)


@pytest.mark.parametrize(
    "text", ["1" + ":1" * 500, "0x" + "f" * 500, "a" * (2 << 20)], ids=range(3)
)
def test_a_huge_yaml_value_is_refused(text: str) -> None:
    with pytest.raises(InputError, match=r"digits|longer than"):
        parse_yaml(text, "a.yml", lambda _: True)
