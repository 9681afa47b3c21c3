"""A directory of Parquet datasets, and SQL over them.

    DIRECTORY/DATASET/*.parquet    immutable files
    DIRECTORY/TABLE.cursor         position in a source table's change stream

Invariant: no two rows of a dataset have the same key. An append leaves out the keys that are
present and then adds one file atomically, so repeating it after a crash changes nothing.

Files of an earlier release are rewritten once: they get the new columns as NULL, and a scan of
the source fills those in.
"""

import fcntl
import glob
import os
import secrets
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq

from dynamo.toolkit.process.files import create_private_directory, open_private
from dynamo_shop.domain.errors import InProgress, InvalidArgument, NotFound, UnreadableValue

Row = tuple[Any, ...]


class Dataset(NamedTuple):
    key_columns: int
    """How many leading columns identify a row."""
    columns: Mapping[str, Any]


_TEXT, _NUMBER, _AMOUNT, _TIME = pa.string(), pa.int64(), pa.decimal128(38, 9), pa.timestamp("ms")
DATASETS = {
    "orders": Dataset(
        1,
        {
            "order_id": _TEXT,
            "placed_at": _TIME,
            "country": _TEXT,
            "currency": _TEXT,
            "total": _AMOUNT,
            "shipping_cost": _AMOUNT,
            "number": _TEXT,
            "tax_included": pa.bool_(),
            "discount": _AMOUNT,
            "tax": _AMOUNT,
        },
    ),
    "order_lines": Dataset(
        2,
        {
            "order_id": _TEXT,
            "line": _NUMBER,
            "product_id": _TEXT,
            "quantity": _NUMBER,
            "unit_price": _AMOUNT,
            "line_total": _AMOUNT,
            "discount": _AMOUNT,
            "tax": _AMOUNT,
        },
    ),
    "order_credits": Dataset(
        3,
        {
            "order_id": _TEXT,
            "credit": _NUMBER,
            "tax_percent": _TEXT,
            "happened_at": _TIME,
            "total": _AMOUNT,
            "tax": _AMOUNT,
        },
    ),
    "order_events": Dataset(
        2, {"order_id": _TEXT, "sequence": _NUMBER, "kind": _TEXT, "happened_at": _TIME}
    ),
    "payment_events": Dataset(
        2,
        {
            "payment_id": _TEXT,
            "sequence": _NUMBER,
            "kind": _TEXT,
            "happened_at": _TIME,
            "order_id": _TEXT,
            "currency": _TEXT,
            "amount": _AMOUNT,
        },
    ),
}
_REVENUE = """
    CREATE VIEW revenue AS
    SELECT currency,
           coalesce(sum(amount) FILTER (kind = 'CAPTURE_SUCCEEDED'), 0) AS captured,
           coalesce(sum(amount) FILTER (kind = 'REFUND_SUCCEEDED'), 0) AS refunded,
           captured - refunded AS net
    FROM payment_events WHERE kind IN ('CAPTURE_SUCCEEDED', 'REFUND_SUCCEEDED')
    GROUP BY currency ORDER BY currency
"""
_OFFLINE: dict[str, Any] = {"autoinstall_known_extensions": False}


class ParquetWriter:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._incomplete: dict[str, list[Path]] = {}

    def upgrade(self) -> None:
        """Add missing columns. The cursors go first, so that the next scan cannot be skipped."""
        for name, (_, columns) in DATASETS.items():
            for file in _find_files(self._directory, name):
                with _reading(self._directory):
                    if len(pq.read_schema(file)) < len(columns):
                        self.forget_cursors()
                        empty = pa.schema(columns).empty_table()
                        both = [empty, pq.read_table(file)]
                        _write_table(file, pa.concat_tables(both, promote_options="default"))
                    if "tax" in columns and pq.read_table(file, columns=["tax"])["tax"].null_count:
                        self._incomplete.setdefault(name, []).append(file)

    def forget_cursors(self) -> None:
        for cursor in self._directory.glob("*.cursor"):
            cursor.unlink()

    def append(self, name: str, rows: Sequence[Row]) -> int:
        """Add the rows whose keys are new, and return their number."""
        key_columns, columns = DATASETS[name]
        distinct = list({row[:key_columns]: row for row in rows}.values())
        arrays = [[row[number] for row in distinct] for number in range(len(columns))]
        table = pa.table(arrays, schema=pa.schema(columns))
        files = _list_files(self._directory, name)
        if files and rows:
            keys = ", ".join(list(columns)[:key_columns])
            with duckdb.connect(config=_OFFLINE) as sql, _reading(self._directory):
                sql.register("incoming", table)
                for file in self._incomplete.get(name, ()):
                    sql.register("stored", pq.read_table(file))
                    kept = f"FROM stored ANTI JOIN incoming USING ({keys})"
                    filled = f"FROM incoming SEMI JOIN stored USING ({keys})"
                    merged = sql.sql(f"{kept} UNION ALL {filled}").to_arrow_table()
                    _write_table(file, merged.cast(table.schema))
                query = f"FROM incoming ANTI JOIN read_parquet($files) USING ({keys})"
                table = sql.sql(query, params={"files": files}).to_arrow_table().cast(table.schema)
        if len(table) or not files:  # an empty first file declares the columns
            _write_table(self._directory / name / f"{secrets.token_hex(8)}.parquet", table)
        return len(table)

    def read_cursor(self, table: str) -> bytes | None:
        file = self._directory / f"{table}.cursor"
        return file.read_bytes() or None if file.exists() else None

    def save_cursor(self, table: str, cursor: bytes) -> None:
        _write_atomically(self._directory / f"{table}.cursor", cursor)


@contextmanager
def open_writer(directory: Path) -> Iterator[ParquetWriter]:
    """Create and lock the directory. Raises InProgress or OSError."""
    create_private_directory(directory)
    for name in DATASETS:
        create_private_directory(directory / name)
    with (directory / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise InProgress(f"another export is writing {directory}; wait for it") from None
        writer = ParquetWriter(directory)
        if missing := [name for name in DATASETS if not _list_files(directory, name)]:
            writer.forget_cursors()  # refill deleted datasets
        writer.upgrade()
        for name in missing:
            writer.append(name, [])
        yield writer


def run_query(directory: Path, query: str) -> tuple[list[str], list[Row]]:
    """Return the column names and rows. Raises NotFound, InvalidArgument or UnreadableValue."""
    with duckdb.connect(config=_OFFLINE) as sql:
        for name in DATASETS:
            if not (files := _list_files(directory, name)):
                if name == "order_credits" and name not in query.lower():
                    continue  # an export by release 0.3.0 has none
                raise NotFound(f"{directory} has no {name}; run `dynamo-shop analytics export`")
            with _reading(directory):
                sql.read_parquet(files, union_by_name=True).create_view(name)
        try:
            sql.execute(_REVENUE)
            result = sql.execute(query)
            if result is None:
                raise InvalidArgument("SQL", "the query is empty; try `FROM revenue`")
            return [column[0] for column in result.description], result.fetchall()
        except duckdb.Error as error:
            raise InvalidArgument(
                "SQL", " ".join(str(error).split("\n\nLINE")[0].split())
            ) from None


def _list_files(directory: Path, name: str) -> list[str]:
    """DuckDB reads each path as a glob pattern."""
    return [glob.escape(str(file)) for file in _find_files(directory, name)]


def _find_files(directory: Path, name: str) -> list[Path]:
    return sorted((directory / name).glob("[!.]*.parquet"))


@contextmanager
def _reading(directory: Path) -> Iterator[None]:
    try:
        yield
    except (duckdb.Error, pa.ArrowInvalid) as error:
        problem = str(error).splitlines()[0]
        raise UnreadableValue(
            f"cannot read {directory}: {problem}; delete that file and export with --full"
        ) from None


def _write_table(file: Path, table: Any) -> None:
    data = pa.BufferOutputStream()
    pq.write_table(table, data, compression="zstd")
    _write_atomically(file, data.getvalue())


def _write_atomically(file: Path, data: bytes) -> None:
    partial = file.with_name("partial")
    with open(partial, "wb", opener=open_private) as out:
        out.write(data)
        out.flush()
        os.fsync(out.fileno())
    partial.replace(file)
    folder = os.open(file.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
