"""Parquet files as common writers produce them, and each type over its whole range.

Each file in parquet_samples has one row, from Spark 4.3, Polars 2.2 or fastparquet 2026.11 at their
defaults. spark_legacy.parquet was written with `writeLegacyFormat` and the `LEGACY` rebase modes.
"""

import gzip
import io
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from hashlib import md5
from pathlib import Path
from typing import Any
from uuid import UUID

import duckdb
import pyarrow
import pyarrow.parquet
import pytest

from dynamo.codecs.values import MSGPACK
from dynamo.toolkit.inputs import parquet_files, sizes
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.records import read_records
from dynamo.toolkit.inputs.source import open_source

pytestmark = pytest.mark.slow

SAMPLES = Path(__file__).with_name("parquet_samples")
FIRST, LAST = datetime.min, datetime.max
LONG = 2**63 - 1


def read(file: Path | bytes) -> list[dict[str, Any]]:
    with open_source(io.BytesIO(file) if isinstance(file, bytes) else file) as source:
        return [record for _, record in read_records(source)]


def write(columns: dict[str, Any], **options: Any) -> bytes:
    pyarrow.parquet.write_table(pyarrow.table(columns), file := io.BytesIO(), **options)
    return file.getvalue()


def write_with_duckdb(query: str, file: Path) -> Path:
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as sql:
        sql.execute(f"copy ({query}) to '{file}'")
    return file


@pytest.mark.parametrize("name", ["spark", "spark_legacy"])
def test_sparks_types(name: str) -> None:
    assert read(SAMPLES / f"{name}.parquet") == [
        {
            "id": "a",
            "b": b"\xff",
            "i8": 1,
            "f": pytest.approx(1.1),
            "lo": FIRST,
            "hi": LAST,
            "old": datetime(1500, 6, 1),
            "t": datetime(2024, 5, 1, 12, 0, 0, 123456),
            "ntz": datetime(2024, 5, 1, 12),
            "d": date.min,
            "d2": date.max,
            "iv": 86_400_000_000,
            "ym": 12,
            "d5": Decimal("1.5"),
            "d38": Decimal("-1.5"),
            "m": {"k": 1},
            "m2": [[1, [datetime(9999, 12, 31)]]],
            "m3": [[[1], 2]],
            "m4": [[{"a": 1}, 2]],
            "l": [{"x": 1, "t": FIRST}],
            "ll": [[1, None], None],
        }
    ]


def test_the_types_of_polars_and_fastparquet() -> None:
    assert read(SAMPLES / "polars.parquet") == [
        {
            "id": "a",
            "c": "x",
            "e": "x",
            "a": [1, 2],
            "s": {"a": [1]},
            "n": None,
            "t": "2023-11-14T22:13:20.123456789+00:00",
            "tm": time(1, 2, 3),
            "du": timedelta(1),
            "dec": Decimal("1.5"),
            "u": 2**64 - 1,
        }
    ]
    (row,) = read(SAMPLES / "fastparquet.parquet")
    assert (row["t"], row["c"], row["j"]) == ("2024-01-01T00:00:00.123456789", "x", '{"a":1}')


def test_duckdbs_types(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    expected = {
        f"'{UUID(int=7)}'::uuid": UUID(int=7),
        "interval '1 month 2 days 3 seconds'": {"months": 1, "days": 2, "milliseconds": 3000},
        "'infinity'::timestamp": "infinity",
        "'-infinity'::date": "-infinity",
        "'0044-03-15 (BC)'::date": "-0043-03-15",
        "'24:00:00'::time": "24:00:00",
        "'2024-01-01 00:00:00+00'::timestamptz": datetime(2024, 1, 1, tzinfo=UTC),
        "map{'a': [1]}": {"a": [1]},
    }
    query = "select " + ", ".join(f"{sql} as c{at}" for at, sql in enumerate(expected))
    (row,) = read(write_with_duckdb(query, tmp_path / "types.parquet"))
    assert [*row.values()] == [*expected.values()]
    assert caplog.text.count("imported as text") == 4


def test_times_over_their_whole_range() -> None:
    last_us = (LAST - datetime(1970, 1, 1)) // timedelta(microseconds=1)
    cases = [
        (pyarrow.timestamp("ns"), LONG, "2262-04-11T23:47:16.854775807"),
        (pyarrow.timestamp("ns"), -1, "1969-12-31T23:59:59.999999999"),
        (pyarrow.timestamp("ns"), -1000, datetime(1969, 12, 31, 23, 59, 59, 999999)),
        (pyarrow.timestamp("us"), last_us + 1, "+10000-01-01T00:00:00"),
        (pyarrow.timestamp("us", "Asia/Tokyo"), last_us, LAST.replace(tzinfo=UTC)),
        (pyarrow.timestamp("ms", "+02:00"), 0, datetime.fromisoformat("1970-01-01T02:00+02:00")),
        (pyarrow.timestamp("ms"), -LONG - 1, "-292275055-05-16T16:47:04.192000"),
        (pyarrow.date32(), -(2**31), "-5877641-06-23"),
        (pyarrow.time32("ms"), 86_399_999, time(23, 59, 59, 999000)),
        (pyarrow.time64("ns"), 1, "00:00:00.000000001"),
        (pyarrow.duration("s"), LONG, f"PT{LONG}.000000000S"),
        (pyarrow.duration("ns"), -1, "-PT0.000000001S"),
        (pyarrow.duration("ms"), -1, timedelta(milliseconds=-1)),
    ]
    columns = {f"{at}": pyarrow.array([case[1], None], case[0]) for at, case in enumerate(cases)}
    row, nulls = read(write(columns))
    assert [*map(str, row.values())] == [str(case[2]) for case in cases]
    assert MSGPACK.decode(MSGPACK.encode(row)) == {f"{at}": c[2] for at, c in enumerate(cases)}
    assert {*nulls.values()} == {None}


@pytest.mark.parametrize("is_dense", [False, True])
def test_int96_in_nested_columns_and_many_batches(monkeypatch: Any, is_dense: bool) -> None:
    monkeypatch.setattr(parquet_files, "_BATCH_ROWS", 4)
    if is_dense:  # so that the probe chooses smaller batches
        monkeypatch.setattr(sizes, "ELEMENT_BYTES", sizes.RECORD_MEMORY_BYTES_MAX // 40)
    moment = pyarrow.timestamp("us")
    kinds = {
        "a.b": pyarrow.list_(pyarrow.struct([("n", pyarrow.int8()), ("at", moment)])),
        "map": pyarrow.map_(pyarrow.string(), pyarrow.list_(moment)),
        "pair": pyarrow.list_(moment, 2),
    }
    rows = [
        {
            "a.b": [{"n": n, "at": LAST - timedelta(n)}, None][: n % 3] if n % 4 else None,
            "map": {f"k{at}": [FIRST + timedelta(n), None] for at in range(n % 3)} if n else None,
            "pair": [FIRST, LAST - timedelta(n)],
        }
        for n in range(11)
    ]
    columns = {name: pyarrow.array([row[name] for row in rows], kinds[name]) for name in kinds}
    columns["ns"] = pyarrow.array([1] * len(rows), pyarrow.timestamp("ns"))
    data = write(columns, use_deprecated_int96_timestamps=True, row_group_size=9)
    assert read(data) == [row | {"ns": "1970-01-01T00:00:00.000000001"} for row in rows]


def test_a_map_with_a_repeated_key_loses_no_value() -> None:
    column = pyarrow.array([[("a", 1), ("a", 2)]], pyarrow.map_(pyarrow.string(), pyarrow.int8()))
    assert read(write({"m": column})) == [{"m": [["a", 1], ["a", 2]]}]


def test_pages_do_not_count_as_a_record(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 4 << 20)
    query = "select repeat(md5(i::varchar), 20) as body from range(20000) t(i)"
    rows = read(write_with_duckdb(query, tmp_path / "texts.parquet"))
    assert rows == [{"body": md5(b"%d" % at).hexdigest() * 20} for at in range(20_000)]
    numbers = {f"c{at}": [at + row / 7 for row in range(10_000)] for at in range(60)}
    assert [row["c59"] for row in read(write(numbers))] == numbers["c59"]


@pytest.mark.parametrize("is_padded", [False, True])
def test_a_small_file_gets_little_memory_for_its_pages(monkeypatch: Any, is_padded: bool) -> None:
    monkeypatch.setattr(sizes, "RECORD_MEMORY_BYTES_MAX", 8 << 20)
    options = {"use_dictionary": False, "data_page_size": 1 << 30, "write_statistics": False}
    data = write({"id": ["a" * 40_000] * 1000}, compression="zstd", **options)
    if is_padded:  # bytes that cost nothing once the file is compressed again
        footer = int.from_bytes(data[-8:-4], "little") + 8
        data = data[:-footer] + bytes(2 << 20) + data[-footer:]
        assert len(read(data)) == 1000
        data = gzip.compress(data)
    with pytest.raises(InputError, match=r"rows 1 to 1,000 expand to 38 MiB.*smaller row groups"):
        read(data)
