"""Every export format round-trips arbitrary bytes."""

import io
import json

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.records.expiry_times import NEVER
from dynamo.toolkit.inputs.json_files import DEPTH_MAX
from dynamo.toolkit.inputs.records import Record, read_records
from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.terminal import escape_controls
from dynamo_client.transfer.csv_format import parse_cells
from dynamo_client.transfer.formats import ExportFormat, convert
from dynamo_client.transfer.parquet_format import parquet_rows, parse_columns
from dynamo_client.transfer.rows import (
    Row,
    build_record,
    format_line,
    parse_line,
    parse_record,
    to_json_values,
)

SAID = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.integers(0, 9), inner),
    max_leaves=8,
)
PAYLOADS = SAID.map(msgpack.packb) | st.binary() | st.text().map(str.encode)
EXPIRIES = st.just(NEVER) | st.integers(1, 2**43)


@st.composite
def exported_rows(draw: st.DrawFn) -> Row:
    payloads = draw(st.lists(PAYLOADS, min_size=1, max_size=3))
    expiries_ms = draw(st.just(()) | st.tuples(*[EXPIRIES] * len(payloads)))
    return Row(draw(st.binary(min_size=1)), draw(st.binary()), tuple(payloads), expiries_ms)


ROWS = exported_rows()


@given(ROWS)
def test_json_line_round_trips(row: Row) -> None:
    line = format_line(row)
    assert line.endswith(b"\n")
    assert line.count(b"\n") == 1
    assert parse_line(line) == row


@given(st.text(min_size=1), st.lists(st.text(), min_size=1, max_size=3))
def test_json_values_are_exported_as_json(key: str, names: list[str]) -> None:
    line = format_line(Row(key.encode(), b"", tuple(map(msgpack.packb, names))))
    assert json.loads(line) == {"key": key, "values": names}


@given(ROWS)
def test_a_line_escapes_only_control_characters(row: Row) -> None:
    text = escape_controls(json.dumps(build_record(row), ensure_ascii=False))
    assert format_line(row) == f"{text}\n".encode()


@given(SAID.map(msgpack.packb))
def test_a_value_is_exported_as_json_exactly_if_json_preserves_it(payload: bytes) -> None:
    value = msgpack.unpackb(payload, strict_map_key=False)
    again = json.loads(json.dumps(value), parse_constant=str)
    assert (to_json_values([payload]) is not None) == (msgpack.packb(again) == payload)


@pytest.mark.parametrize("depth", range(DEPTH_MAX - 3, DEPTH_MAX + 1))
def test_a_value_too_deep_to_import_as_json_is_exported_as_bytes(depth: int) -> None:
    row = Row(b"k", b"", (b"\x91" * (depth - 1) + b"\x90",))
    assert ("values" in build_record(row)) == (depth + 2 <= DEPTH_MAX)
    assert parse_line(format_line(row)) == row


@pytest.mark.slow
@settings(max_examples=20)  # Each starts a process.
@given(st.lists(ROWS, max_size=25))
def test_parquet_round_trips(rows: list[Row]) -> None:
    file = io.BytesIO()
    with parquet_rows(file) as written:
        for row in rows:
            written.write(row)
    assert [parse_record(parse_columns(record)) for record in records_in(file)] == rows


@given(st.lists(ROWS, max_size=3), st.sampled_from(["csv", "tsv"]))
def test_csv_round_trips(rows: list[Row], extension: str) -> None:
    file = io.BytesIO()
    convert(
        io.BytesIO(b"".join(map(format_line, rows))), file, ExportFormat(extension, gzipped=False)
    )
    assert [parse_record(parse_cells(record)) for record in records_in(file)] == rows


def records_in(file: io.BytesIO) -> list[Record]:
    with open_source(io.BytesIO(file.getvalue())) as source:
        return [record for _, record in read_records(source, ["key"])]
