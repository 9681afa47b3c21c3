"""Parquet from pandas, and folders of parts, compared with what pandas and pyarrow read."""

import json
import subprocess
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import duckdb
import pandas
import pyarrow.dataset
import pyarrow.parquet
import pytest

from dynamo.codecs.values import MSGPACK
from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs.pandas_periods import choose_period_format
from dynamo_client.transfer.reader import ImportOptions, RowReader

pytestmark = pytest.mark.slow


def read(path: Path, key: str | None = "name", skip: int = 0) -> list[Any]:
    rows = RowReader(ImportOptions(key=key, skip=skip)).read(str(path))
    return [MSGPACK.decode(row.payloads[0]) for row in rows]


def write(path: Path, metadata: Any = None, **columns: Any) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    pyarrow.parquet.write_table(pyarrow.table(columns, metadata=metadata), path)
    return path


@pytest.mark.parametrize(
    ("index", "field"),
    [
        (pandas.RangeIndex(3), None),
        (pandas.RangeIndex(3, name="id"), "id"),
        (pandas.RangeIndex(30, 0, -10, name=7), "7"),
        (pandas.RangeIndex(101, 104), "__index_level_0__"),
        (pandas.RangeIndex(101, 104, name="name"), "__index_level_0__"),
        (pandas.Index([101, 102, 105], name="id"), "id"),
    ],
)
@pytest.mark.filterwarnings("ignore:The DataFrame has non-str index name")
def test_an_index_becomes_a_field(tmp_path: Path, index: Any, field: str | None) -> None:
    pandas.DataFrame({"name": [*"abc"]}, index).to_parquet(tmp_path / "f", row_group_size=2)
    assert read(tmp_path / "f", skip=1) == [
        {"name": name} | ({field: id} if field else {})
        for name, id in zip("bc", index[1:], strict=True)
    ]


def test_an_index_that_partitioning_has_lost_is_reported(tmp_path: Path, caplog: Any) -> None:
    frame = pandas.DataFrame({"name": [*"abc"], "n": [1, 2, 1]}, pandas.RangeIndex(3, name="id"))
    frame.to_parquet(tmp_path / "lost", partition_cols=["n"])
    assert ["id" in row for row in read(tmp_path / "lost")] == [False] * 3
    assert "`id` is not imported" in caplog.text
    frame.to_parquet(tmp_path / "kept", partition_cols=["n"], index=True)
    assert [row["id"] for row in read(tmp_path / "kept")] == [0, 2, 1]


@pytest.mark.filterwarnings("ignore:.*Period.*(B|BDay).* deprecated")
def test_periods_read_as_pandas_prints_them() -> None:
    weeks = [f"W-{day}" for day in ("MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN")]
    units = ["Y-DEC", "Y-JUN", "Q-DEC", "Q-MAR", "M", "3M", "D", "B", "h", "15min", "s"]
    for frequency in *units, *weeks, "ms", "us", "ns":
        format_period = choose_period_format(frequency)
        assert format_period is not None
        for start in "1700-02-26", "1969-12-25", "2024-02-27 23:59:58":
            for period in pandas.period_range(start, periods=15, freq=frequency):
                assert format_period(period.ordinal) == str(period), frequency


def test_periods_and_intervals(tmp_path: Path) -> None:
    months = pandas.PeriodIndex(["2024-01", None], freq="M", name="month")
    spans = pandas.IntervalIndex.from_tuples([(0.5, 1.5), None], closed="left")
    frame = pandas.DataFrame({"name": [*"ab"], "year": months.asfreq("Y"), "span": spans}, months)
    frame.to_parquet(tmp_path / "f")
    span = {"left": 0.5, "right": 1.5, "closed": "left"}
    assert read(tmp_path / "f") == [
        {"name": "a", "month": "2024-01", "year": "2024", "span": span},
        {"name": "b", "month": None, "year": None, "span": None},
    ]


@pytest.mark.parametrize(
    "metadata",
    [
        "{",
        "[]",
        json.dumps({"index_columns": [{"name": "id", "start": 0, "stop": 1, "step": 0}]}),
        json.dumps({"columns": [{"name": "n", "numpy_type": "period[fortnight]"}]}),
    ],
)
def test_unusable_metadata_is_reported(tmp_path: Path, metadata: str, caplog: Any) -> None:
    file = write(tmp_path / "f", {"pandas": metadata}, name=["a"], n=[1])
    assert read(file) == [{"name": "a", "n": 1}]
    assert len(caplog.records) == 1


def test_a_folder_reads_as_in_pyarrow(tmp_path: Path) -> None:
    rows = "('a', 2024, 'São/Paulo =%'), ('b', -1, null), ('c', null, '7')"
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as sql:
        options = "format parquet, partition_by (year, city)"
        sql.execute(f"copy (from (values {rows}) t(name, year, city)) to '{tmp_path}' ({options})")
    (tmp_path / "_SUCCESS").touch()
    (tmp_path / ".part.crc").write_text("crc")
    expected = pyarrow.dataset.dataset(tmp_path, partitioning="hive").to_table().to_pylist()
    assert len(expected) == 3
    assert read(tmp_path) == expected
    assert read(tmp_path, skip=2) == expected[2:]
    (part,) = tmp_path.glob("year=2024/*/*")
    for path in part, part.parent:
        assert read(path) == [{"name": "a", "year": 2024, "city": "São/Paulo =%"}]


def test_a_folders_columns_have_pandas_types(tmp_path: Path) -> None:
    row = {"zip": "1234", "n": 1, "share": 1.0, "is_new": False, "day": date(2024, 1, 31)}
    row |= {"at": datetime(2024, 1, 31, 12), "utc": datetime(2024, 1, 31, 12, tzinfo=UTC)}
    pandas.DataFrame([row | {"name": "a"}]).to_parquet(tmp_path, partition_cols=[*row])
    (found,) = read(tmp_path)
    assert found == row | {"name": "a"}
    assert [type(found[name]) for name in row] == [*map(type, row.values())]


def test_a_folders_column_loses_nothing(tmp_path: Path) -> None:
    write(tmp_path / "_zip=01234/name=other/000000_0", name=["a"])
    write(tmp_path / "_zip=98765/000000_0", name=["b"])
    (tmp_path / "_zip=98765/000001_0").touch()
    assert read(tmp_path) == [{"name": "a", "_zip": "01234"}, {"name": "b", "_zip": "98765"}]


def test_keys_and_values_take_no_other_column(tmp_path: Path, caplog: Any) -> None:
    file = write(tmp_path / "day=1/f.parquet", key=[*"ab"], value=[1, 2])
    assert read(file, key=None) == [1, 2]
    assert caplog.text.count("`day` is ignored") == 1


@pytest.mark.parametrize(
    ("other", "problem"),
    [
        ("_delta_log/0.json", "Delta Lake"),
        (".hoodie/hoodie.properties", "Hudi"),
        ("metadata/v1.metadata.json", "Iceberg"),
        ("_temporary/0/part.parquet", "not finished"),
        (".spark-staging-1/part.parquet", "not finished"),
        ("_spark_metadata/0", "streaming"),
        ("base_0000002/000000_0", "Hive"),
        ("_committed_1", "damaged _committed_1"),
        ("z.parquet", "z.parquet is not Parquet"),
    ],
)
@pytest.mark.parametrize("inner", ["", "export/day=2"])
def test_a_folder_that_may_not_import_whole_is_refused(
    tmp_path: Path, inner: str, other: str, problem: str
) -> None:
    write(tmp_path / "a.parquet", name=["a"])
    write(tmp_path / inner / "b.parquet", name=["b"])
    (tmp_path / inner / other).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / inner / other).write_text("{}")
    with pytest.raises(InvalidRequest, match=problem):
        next(RowReader(ImportOptions(key="name")).read(str(tmp_path)))


@pytest.mark.parametrize(
    ("marker", "named", "problem"),
    [
        ("_delta_log/0.json", "year=2024/month=1", "Delta Lake"),
        ("_temporary/0/part.parquet", "year=2024", "not finished"),
        ("metadata/v1.metadata.json", "data", "Iceberg"),
        ("metadata/v1.metadata.json", "data/year=2024", "Iceberg"),
    ],
)
def test_a_partition_of_such_a_table_is_refused_too(
    tmp_path: Path, marker: str, named: str, problem: str
) -> None:
    write(tmp_path / named / "a.parquet", name=["a"])
    write(tmp_path / "copy/a.parquet", name=["a"])
    (tmp_path / marker).parent.mkdir(parents=True)
    (tmp_path / marker).write_text("{}")
    with pytest.raises(InvalidRequest, match=problem):
        read(tmp_path / named)
    (tmp_path / "latest").symlink_to(tmp_path / named)
    with pytest.raises(InvalidRequest, match=problem):
        read(tmp_path / "latest")
    assert read(tmp_path / "copy") == [{"name": "a"}]


@pytest.mark.parametrize(
    "stale", ["part-0-tid-1-old.parquet", "part-0-tid-2-retry.parquet", "part-0-tid-3-new.parquet"]
)
def test_only_parts_that_databricks_committed_count(tmp_path: Path, stale: str) -> None:
    folder, old, valid = tmp_path / "day=1", "part-0-tid-1-old.parquet", "part-0-tid-2-a.parquet"
    write(folder / valid, name=["a"])
    for id in "123":
        (folder / f"_started_{id}").touch()
    (folder / "_committed_1").write_text(json.dumps({"added": [old], "removed": []}))
    (folder / "_committed_2").write_text(json.dumps({"added": [valid], "removed": [old]}))
    assert read(tmp_path) == [{"name": "a", "day": 1}]
    write(folder / stale, name=["b"])
    with pytest.raises(InvalidRequest, match=f"{stale}.*VACUUM"):
        read(tmp_path)


@pytest.mark.parametrize(
    ("writer", "values"),
    [
        ("DuckDB", [1, None]),
        ("DuckDB version v1.4.2 (build 68d7555f68)", [1, None]),
        ("DuckDB version v1.10.0 (build 68d7555f68)", ["1", "NULL"]),
        ("parquet-mr version 1.15.2", ["1", "NULL"]),
    ],
)
def test_null_means_null_only_from_an_early_duckdb(
    tmp_path: Path, writer: str, values: list[Any]
) -> None:
    for folder in "n=1", "n=NULL":
        file = write(tmp_path / folder / "f.parquet", name=[folder])
        data, old = file.read_bytes(), pyarrow.parquet.read_metadata(file).created_by
        footer_bytes = int.from_bytes(data[-8:-4], "little") + len(writer) - len(old)
        data = data[:-8].replace(*(bytes([len(each)]) + each.encode() for each in (old, writer)))
        file.write_bytes(data + footer_bytes.to_bytes(4, "little") + b"PAR1")
    assert [row["n"] for row in read(tmp_path)] == values
    assert read(file) == [{"name": "n=NULL", "n": values[1]}]


def test_pandas_null_partitions(tmp_path: Path) -> None:
    frame = pandas.DataFrame({"name": [*"ab"], "city": [None, "NULL"], "share": [None, 0.5]})
    frame.to_parquet(tmp_path, partition_cols=["city", "share"])
    assert read(tmp_path) == [
        {"name": "b", "city": "NULL", "share": 0.5},
        {"name": "a", "city": None, "share": None},
    ]


def test_one_process_probes_all_parts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    children, start = [], subprocess.Popen

    def start_child(*arguments: Any, **options: Any) -> Any:
        children.append(start(*arguments, **options))
        return children[-1]

    monkeypatch.setattr(subprocess, "Popen", start_child)
    for day in range(5):
        write(tmp_path / f"day={day}/f.parquet", name=[str(day)])
    assert len(read(tmp_path)) == 5
    assert [child.poll() is not None for child in children] == [True]


def test_a_later_part_is_probed_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dynamo.toolkit.inputs.sizes.RECORD_MEMORY_BYTES_MAX", 20 << 20)
    write(tmp_path / "a.parquet", name=["a"])
    column = pyarrow.ListArray.from_arrays([*range(101), 4_000_100], pyarrow.repeat(0, 4_000_100))
    write(tmp_path / "b.parquet", name=range(101), v=column)
    with pytest.raises(InvalidRequest, match=r"b.parquet: row 101 .*damaged file"):
        read(tmp_path)
