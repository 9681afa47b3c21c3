"""Definitions of transactional tables. They are data, so every client derives the same keys."""

import re
from base64 import b64decode
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Literal, NamedTuple, get_args

from dynamo.config import parse_regions
from dynamo.errors import Failure, InvalidRequest
from dynamo.limits import ConfigError
from dynamo.model.transactional_regions import Regions
from dynamo.transactions.field_types import (
    EXTENDED_TYPES,
    describe_mismatch,
    find_extended_type,
    parse_extended,
    to_integer,
)

INDEXES_MAX = 32
"""Indexes per table. Raising it makes each item larger and each insert write more rows."""
COMPOSITE_FIELDS_MAX = 4
"""Fields in an index's partition key, and in its sort key, as in DynamoDB."""

FieldType = Literal[
    "string",
    "number",
    "bytes",
    "base64",
    "datetime",
    "date",
    "time",
    "timedelta",
    "uuid",
    "boolean",
]
TableState = Literal["creating", "active", "deleting"]
LogState = Literal["enabling", "enabled", "disabling", "disabled"]

_NAME = re.compile(r"[A-Za-z0-9._-]{1,255}")
_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]{1,9})?")
_EXPONENT_BIAS = 130
_INVERTED = bytes(range(255, -1, -1))


class Field(NamedTuple):
    """A part of an item's value: `value[path[0]][path[1]]…`. It may be missing or None."""

    path: str | tuple[str, ...]
    type: FieldType = "string"
    """`number` is an int, float, Decimal or decimal string; `base64` is a str that holds bytes.
    The times, `uuid` and `boolean` are those Python types, or their text."""
    bytes_max: int | None = None
    """If set, only values of 1 to this many bytes are valid."""


@dataclass(frozen=True)
class Composite:
    """An index key of two to four fields, which sorts by the first, then the second, and so on."""

    fields: tuple[Field | str, ...]


class Index(NamedTuple):
    """A secondary index of the items that have its fields. A str names a string field."""

    name: str
    partition: Field | Composite | str | None
    """None selects the item's own key, which makes a local index."""
    sort: Field | Composite | str | None = None


class TableSpec(NamedTuple):
    """The settings of a table, all of which can be altered."""

    indexes: tuple[Index, ...] = ()
    change_log: bool = False
    expiry: Field | None = None
    """A `datetime`, or a `number` of seconds since 1970, after which the nodes delete the item."""
    metadata: Any = None
    """Any value that the default codec can store."""


class LogInfo(NamedTuple):
    """A change log. Switching the log off and on again starts another."""

    table: str
    table_id: str
    id: str
    created_ms: int
    """Unique among the logs of a table name."""
    state: LogState
    shards: int
    metadata: Any
    """The table's metadata when the log was enabled."""
    readers: bytes = b""
    """What `drop_table` was given about who may still read the log."""


class TableInfo(NamedTuple):
    """A table's entry in the catalog."""

    name: str
    id: str
    """Differs each time a table of this name is created."""
    state: TableState
    created_ms: int
    generation: int
    spec: TableSpec
    building: frozenset[str]
    """The indexes that cannot be queried yet."""
    logs: tuple[LogInfo, ...]
    """Oldest first."""

    @property
    def log(self) -> LogInfo | None:
        """The log that records new changes, if any."""
        return self.logs[-1] if self.spec.change_log else None


class TableRegions(NamedTuple):
    """Where a transactional table is kept."""

    regions: dict[str, int]
    """Replicas by region, home first; during a move, its destination. Empty without regions."""
    is_moving: bool
    """Whether the table, or one that it depends on, has yet to reach its regions."""


class BackfillProgress(NamedTuple):
    """How many of a table's partitions its current backfill has finished."""

    done: int
    partitions: int
    failure: Failure | None = None
    """Why the nodes cannot continue at present, such as a full disk."""


def check_name(name: object, what: str = "table") -> None:
    """Raise InvalidRequest unless `name` can name a table or an index."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidRequest(
            f"the {what} name {name!r:.300} must be 1 to 255 letters, digits, `.`, `_` or `-`"
        )


def normalize_spec(spec: TableSpec) -> TableSpec:
    """Return the spec with every field in full form. Raises InvalidRequest."""
    if not isinstance(spec, TableSpec) or type(spec.change_log) is not bool:
        raise InvalidRequest(f"expected a TableSpec whose change_log is a bool, not {spec!r:.300}")
    indexes = tuple(map(_normalize_index, spec.indexes))
    if len(indexes) > INDEXES_MAX:
        raise InvalidRequest(f"a table can have {INDEXES_MAX} indexes, not {len(indexes)}")
    names = [index.name for index in indexes]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise InvalidRequest(f"two indexes are named {repeated[0]}; rename one")
    expiry = _normalize_field(spec.expiry)
    if expiry is not None and expiry.type not in ("number", "datetime"):
        raise InvalidRequest(
            f'expiry must be Field(path, "number") or Field(path, "datetime"), not {spec.expiry!r}'
        )
    return spec._replace(indexes=indexes, expiry=expiry)


def normalize_regions(regions: object) -> Regions:
    """Parse a mapping, pairs, or text such as `eu:2,us:2,ap:1`. Raises InvalidRequest."""
    try:
        parsed = parse_regions("regions", regions)
    except ConfigError as error:
        raise InvalidRequest(str(error)) from None
    if not parsed:
        raise InvalidRequest("regions is empty; give replicas by region, such as eu:2,us:2,ap:1")
    return parsed


def list_fields(key: Field | Composite | str | None) -> tuple[Field, ...]:
    """Return the fields of a normalized index key."""
    parts = key.fields if isinstance(key, Composite) else (key,)
    return tuple(part for part in parts if isinstance(part, Field))


def list_declared_fields(spec: TableSpec) -> list[Field]:
    """Return the fields that a normalized spec's indexes and expiry read."""
    keys = [key for index in spec.indexes for key in (index.partition, index.sort)]
    return [field for key in (*keys, spec.expiry) for field in list_fields(key)]


def join_fields(fields: Sequence[Field]) -> Field | Composite | None:
    """Invert `list_fields`."""
    return Composite(tuple(fields)) if len(fields) > 1 else next(iter(fields), None)


def extract_field(value: Any, field: Field) -> Any:
    """Return the part of `value` that a normalized field names, or None."""
    for name in field.path:
        if not isinstance(value, dict):
            return None
        value = value.get(name)
    return value


def keep_fields(value: Any, fields: Sequence[Field]) -> Any:
    """Return the parts of a value that give its position in an index."""
    kept: dict[str, Any] = {}
    for field in fields:
        parent = kept
        for name in field.path[:-1]:
            parent = parent.setdefault(name, {})
        parent[field.path[-1]] = extract_field(value, field)
    return kept or None


def encode_field(part: object, field: Field) -> bytes:
    """Return bytes that sort like the field's values. Raises InvalidRequest."""
    try:
        kind = field.type
        encoded = (
            part.encode() if kind == "string" and type(part) is str else _encode_as(part, kind)
        )
    except (ValueError, InvalidRequest) as error:
        name = ".".join(field.path)
        raise InvalidRequest(f"the indexed field {name} cannot be {part!r:.100}: {error}") from None
    if field.bytes_max is not None and not 0 < len(encoded) <= field.bytes_max:
        raise InvalidRequest(
            f"the indexed field {'.'.join(field.path)} has {len(encoded)} bytes; "
            f"it must have 1 to {field.bytes_max}"
        )
    return encoded


def parse_number(number: object) -> Decimal:
    """Convert a finite number or a decimal string exactly. Raises InvalidRequest."""
    if isinstance(number, int) and not isinstance(number, bool):
        return Decimal(number)
    if not isinstance(number, float | Decimal | str) or not _NUMBER.fullmatch(text := str(number)):
        raise InvalidRequest(f"expected a finite number, not {number!r:.100}")
    return Decimal(text)


def encode_number(number: object) -> bytes:
    """Return bytes that sort like the number; `1`, `1.0` and `"1e0"` give the same.

    Raises InvalidRequest unless it is 0 or its magnitude is from 1e-130 to below 1e126.
    """
    exact = parse_number(number)
    if not exact:
        return b"\x02"
    exponent = exact.adjusted() + _EXPONENT_BIAS
    if not 0 <= exponent <= 0xFF:
        raise InvalidRequest(f"the magnitude of {exact:.6e} must be from 1e-130 to below 1e126")
    sign, digits, _ = exact.as_tuple()
    body = bytes([exponent]) + "".join(map(str, digits)).rstrip("0").encode() + b"\x00"
    return b"\x01" + body.translate(_INVERTED) if sign else b"\x03" + body


def decode_number(encoded: bytes) -> Decimal:
    """Invert `encode_number`."""
    if encoded == b"\x02":
        return Decimal(0)
    is_negative = encoded[0] == 1
    body = encoded[1:].translate(_INVERTED) if is_negative else encoded[1:]
    digits = tuple(map(int, body[1:-1].decode()))
    return Decimal((is_negative, digits, body[0] - _EXPONENT_BIAS - len(digits) + 1))


def _encode_as(part: object, kind: FieldType) -> bytes:
    if kind in EXTENDED_TYPES:
        return encode_number(to_integer(parse_extended(part, kind)))
    if kind == "number" and (type(part) in (str, int) or not find_extended_type(part)):
        return encode_number(part)
    if kind == "bytes" and isinstance(part, bytes):
        return part
    if kind != "bytes" and isinstance(part, str):
        return part.encode() if kind == "string" else b64decode(part, validate=True)
    raise ValueError(describe_mismatch(part, kind))


def _normalize_index(index: Index) -> Index:
    if not isinstance(index, Index):
        raise InvalidRequest(f"expected Index(name, partition, sort), not {index!r:.300}")
    check_name(index.name, "index")
    if index.partition is None and index.sort is None:
        raise InvalidRequest(f"the index {index.name} needs a partition field or a sort field")
    return Index(index.name, _normalize_key(index.partition), _normalize_key(index.sort))


def _normalize_key(key: Field | Composite | str | None) -> Field | Composite | None:
    if not isinstance(key, Composite):
        return _normalize_field(key)
    given = key.fields
    is_sequence = isinstance(given, tuple | list) and not isinstance(given, Field)
    if not is_sequence or not 2 <= len(given) <= COMPOSITE_FIELDS_MAX or None in given:
        raise InvalidRequest(
            f"a Composite needs a tuple of 2 to {COMPOSITE_FIELDS_MAX} fields, not {given!r:.300}"
        )
    return Composite(tuple(filter(None, map(_normalize_field, given))))


def _normalize_field(field: Field | str | None) -> Field | None:
    if field is None:
        return None
    path, kind, bytes_max = field if isinstance(field, Field) else Field(field)
    path = tuple(path) if isinstance(path, tuple | list) else (path,)
    if not path or not all(isinstance(name, str) for name in path):
        raise InvalidRequest(f"a field's path must be a str or a tuple of them, not {path!r:.300}")
    if kind not in get_args(FieldType):
        choices = ", ".join(get_args(FieldType))
        raise InvalidRequest(f"a field's type must be one of {choices}, not {kind!r:.100}")
    if bytes_max is not None and (type(bytes_max) is not int or not 0 < bytes_max < 1 << 32):
        raise InvalidRequest(f"bytes_max must be a positive int or None, not {bytes_max!r:.100}")
    if bytes_max is not None and kind in EXTENDED_TYPES:
        raise InvalidRequest(f"a field of type {kind} has no length; omit bytes_max")
    return Field(path, kind, bytes_max)
