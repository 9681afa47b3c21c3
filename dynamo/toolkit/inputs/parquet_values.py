"""Convert Parquet's values to Python's, without loss (docs/reference/files.md#parquet-types).

pyarrow's own conversion wraps INT96 timestamps outside the years 1677 to 2262, fails beyond the
range of Python's types, and depends on whether pandas is installed. Times are therefore converted
here, from their integers.
"""

import re
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from functools import cache, partial
from itertools import islice, repeat
from typing import Any
from zoneinfo import ZoneInfo

from dynamo.toolkit.inputs.errors import warn

_UNIT_NS = {"s": 10**9, "ms": 10**6, "us": 10**3, "ns": 1}
_DAY_NS = 86_400 * 10**9
_EPOCH = datetime(1970, 1, 1)
_CYCLE_DAYS = 146_097
"""The Gregorian calendar repeats every 400 years."""
_REFORM_DAY = -141_427
"""1582-10-15, in days since 1970."""
_INTERVAL = struct.Struct("<III")


class RowConverter:
    """Converts the batches of one file."""

    def __init__(self, name: str, file: Any) -> None:
        self._name, self._columns = name, list(file.schema)
        self._metadata = file.metadata.metadata or {}
        self._warned: set[str] = set()

    def convert(self, batch: Any, coarse: Any = None) -> list[dict[str, Any]]:
        """Return a batch's rows. `coarse` has its INT96 columns again, read in milliseconds."""
        columns, names, values = iter(self._columns), batch.schema.names, []
        for name, array in zip(names, batch.columns, strict=True):
            has_twin = coarse is not None and name in coarse.schema.names
            twins = _list_leaves(coarse.column(name)) if has_twin else repeat(None)
            values.append(self._convert_array(array, columns, twins))
        return [dict(zip(names, row, strict=True)) for row in zip(*values, strict=True)]

    def _convert_array(self, array: Any, columns: Iterator[Any], twins: Iterator[Any]) -> list[Any]:
        """Each leaf of the array takes the next of the file's `columns`, and of `twins`."""
        import pyarrow

        kind = array.type
        array, children = _split(array)
        if not children:
            return self._convert_leaf(array, next(columns), next(twins))
        parts = [self._convert_array(child, columns, twins) for child in children]
        values: list[Any]
        if isinstance(array, pyarrow.StructArray):
            names = [field.name for field in array.type]
            if len(set(names)) < len(names):
                raise ValueError(f"field names repeat in {names}")
            values = [dict(zip(names, row, strict=True)) for row in zip(*parts, strict=True)]
        else:
            elements = iter(parts[0])
            values = [[*islice(elements, size or 0)] for size in array.value_lengths().to_pylist()]
        if isinstance(kind, pyarrow.MapType):
            is_text = str(kind.key_type) in ("string", "large_string", "string_view")
            values = [_build_map(entries, is_text) for entries in values]
        if not array.null_count:
            return values
        validity = array.is_valid().to_pylist()
        return [each if is_valid else None for each, is_valid in zip(values, validity, strict=True)]

    def _convert_leaf(self, array: Any, column: Any, twin: Any) -> list[Any]:
        import pyarrow

        kind, types = array.type, pyarrow.types
        if column.converted_type in ("JSON", "ENUM") and types.is_binary(kind):
            return _apply(bytes.decode, array.to_pylist())
        if column.converted_type == "INTERVAL":
            return _apply(_build_interval, array.to_pylist())
        if types.is_temporal(kind):
            return self._convert_times(array, column, twin)
        return list(array.to_pylist())

    def _convert_times(self, array: Any, column: Any, twin: Any) -> list[Any]:
        from pyarrow import types

        kind, counts = array.type, _read_integers(array)
        if is_int96 := column.physical_type == "INT96":
            counts = list(map(_restore_int96_ns, counts, _read_integers(twin), strict=False))
        unit_ns = _DAY_NS if types.is_date32(kind) else _UNIT_NS[getattr(kind, "unit", "ms")]
        build: Callable[[int], Any] = _build_time if types.is_time(kind) else _build_duration
        if is_moment := types.is_date(kind) or types.is_timestamp(kind):
            build = _build_date if types.is_date(kind) else partial(_build_datetime, kind.tz)
        is_julian = is_moment and _is_julian(self._metadata, is_int96)
        infinity = 2 ** (kind.bit_width - 1) - 1 if is_moment and unit_ns > 1 else None

        def convert(count: int) -> Any:
            if abs(count) == infinity:  # as DuckDB writes it
                return "infinity" if count > 0 else "-infinity"
            return build(_rebase_julian(count * unit_ns) if is_julian else count * unit_ns)

        values = _apply(convert, counts)
        if column.path not in self._warned and str in map(type, values):
            self._warned.add(column.path)
            text = next(each for each in values if isinstance(each, str))
            problem = f"`{column.path}` has times that Python's types cannot hold, such as {text}"
            warn(self._name, f"{problem}; those are imported as text")
        return values


def _split(array: Any) -> tuple[Any, list[Any]]:
    """Return the array as a plain struct or list, if it is nested, and the arrays in it."""
    import pyarrow

    if isinstance(array, pyarrow.ExtensionArray) and array.storage.type.num_fields:
        array = array.storage
    if isinstance(array, pyarrow.MapArray):
        array = array.view(pyarrow.list_(array.type.field(0)))
    if isinstance(array, pyarrow.StructArray):
        return array, array.flatten()
    return array, [array.flatten()] if array.type.num_fields else []


def _list_leaves(array: Any) -> Iterator[Any]:
    array, children = _split(array)
    if not children:
        yield array
    for child in children:
        yield from _list_leaves(child)


def _apply(convert: Callable[[Any], Any], values: list[Any]) -> list[Any]:
    return [None if each is None else convert(each) for each in values]


def _read_integers(array: Any) -> list[Any]:
    return list(array.view(f"int{array.type.bit_width}").to_pylist())


def _restore_int96_ns(wrapped_ns: int | None, ms: int) -> int | None:
    """Nanoseconds overflow 64 bits, but their distance from the milliseconds stays exact."""
    return None if wrapped_ns is None else ms * 10**6 + (wrapped_ns - ms * 10**6) % 2**64


def _build_map(entries: list[dict[str, Any]], has_text_keys: bool) -> Any:
    """Only text can name a field in every codec and table. A repeated key keeps its values too."""
    pairs = [[*entry.values()] for entry in entries]
    if has_text_keys and len(fields := dict(pairs)) == len(pairs):
        return fields
    return pairs


def _build_interval(raw: bytes) -> dict[str, int]:
    return dict(zip(("months", "days", "milliseconds"), _INTERVAL.unpack(raw), strict=True))


def _build_date(ns: int) -> date | str:
    with suppress(OverflowError):
        return (_EPOCH + timedelta(ns // _DAY_NS)).date()
    cycles, days = divmod(ns // _DAY_NS, _CYCLE_DAYS)
    similar = _EPOCH + timedelta(days)
    return f"{similar.year + 400 * cycles:+05d}{similar:-%m-%d}"


def _build_datetime(zone: str | None, ns: int) -> datetime | str:
    if ns % 1000 == 0:
        with suppress(OverflowError):
            moment = _EPOCH + timedelta(microseconds=ns // 1000)
            if zone is None:
                return moment
            with suppress(OverflowError):  # the local time is outside the years 1 to 9999
                return moment.replace(tzinfo=UTC).astimezone(_find_zone(zone))
            return moment.replace(tzinfo=UTC)
    return f"{_build_date(ns)}T{_build_time(ns % _DAY_NS)}{'' if zone is None else '+00:00'}"


def _build_time(ns: int) -> time | str:
    if 0 <= ns < _DAY_NS and ns % 1000 == 0:
        return (_EPOCH + timedelta(microseconds=ns // 1000)).time()
    seconds, fraction = divmod(abs(ns), 10**9)
    clock = f"{'-' * (ns < 0)}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f"{clock}.{fraction:09}" if fraction else clock


def _build_duration(ns: int) -> timedelta | str:
    if ns % 1000 == 0:
        with suppress(OverflowError):
            return timedelta(microseconds=ns // 1000)
    seconds, fraction = divmod(abs(ns), 10**9)
    return f"{'-' * (ns < 0)}PT{seconds}.{fraction:09}S"


@cache
def _find_zone(name: str) -> tzinfo:
    """Return a named zone or a fixed offset. The moment is the same in UTC, if it is unknown."""
    with suppress(LookupError, OSError, ValueError):
        return ZoneInfo(name)
    with suppress(ValueError):
        return datetime.strptime(name, "%z").tzinfo or UTC
    return UTC


def _is_julian(metadata: Mapping[bytes, bytes], is_int96: bool) -> bool:
    """Return whether Spark or Hive says that it counted early days in the Julian calendar."""
    if version := re.match(rb"(\d)\.(\d)", metadata.get(b"org.apache.spark.version", b"")):
        flag = b"org.apache.spark.legacyINT96" if is_int96 else b"org.apache.spark.legacyDateTime"
        return flag in metadata or version[0] < (b"3.1" if is_int96 else b"3.0")
    return not is_int96 and metadata.get(b"writer.date.proleptic") == b"false"


def _rebase_julian(ns: int) -> int:
    """Return the time whose Gregorian date reads as the Julian date of `ns` does."""
    if (day := ns // _DAY_NS) >= _REFORM_DAY:
        return ns
    # Centuries since 1 March of the year 0. Three of every four have a Julian leap day too many.
    century = (day + 719_470) // 36_525
    return ns - (century - century // 4 - 2) * _DAY_NS
