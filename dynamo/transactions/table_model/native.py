"""A transactional table whose keys are text and whose values use the default codec."""

import json
from base64 import b64decode
from collections.abc import Mapping
from typing import Any, Literal

from dynamo.codecs.json_view import format_value, to_json_types
from dynamo.codecs.keys import as_key
from dynamo.codecs.values import MSGPACK, encode_value
from dynamo.errors import InvalidRequest
from dynamo.transactions.errors import UnknownIndex
from dynamo.transactions.field_types import EXTENDED_TYPES
from dynamo.transactions.schema import (
    BackfillProgress,
    Composite,
    Field,
    Index,
    TableInfo,
    encode_field,
    extract_field,
    list_declared_fields,
    list_fields,
)
from dynamo.transactions.storage.composite_keys import join_parts
from dynamo.transactions.storage.layout import parse_keys
from dynamo.transactions.table_model.description import (
    BackfillDescription,
    Description,
    FieldDescription,
    IndexDescription,
    StreamDescription,
)
from dynamo.transactions.tables import needs_backfill
from dynamo.transactions.values import Record


class TableModel:
    """Converts between what a user types or reads, and what one table stores."""

    kind = "transactional"

    def __init__(self, info: TableInfo) -> None:
        self.info = info
        fields = list_declared_fields(info.spec)
        self.named_fields = tuple(dict.fromkeys(field.path[0] for field in fields))
        """The top-level fields that keys, indexes and the TTL refer to."""

    def parse_key(self, text: str) -> bytes:
        """Return the stored form of a partition key."""
        return parse_keys(text, b"")[0]

    def parse_keys(self, key: str, sort_key: str) -> tuple[bytes, bytes]:
        """Return the stored form of an item's keys."""
        return parse_keys(key, sort_key)

    def format_keys(self, key: bytes, sort_key: bytes) -> tuple[str, str]:
        """Return stored keys as text."""
        return format_value(key), format_value(sort_key)

    def parse_index_key(self, index: str, text: str) -> bytes:
        """Return the stored form of an index's partition key; a composite one is a JSON array."""
        fields = list_fields(self._find_index(index).partition)
        if not fields:
            return self.parse_key(text)
        texts = _parse_array(text, fields, "each") if len(fields) > 1 else [text]
        return join_parts(list(map(encode_text, texts, fields, strict=False)), len(fields))

    def parse_bounds(
        self, index: str | None, bounds: Mapping[str, str]
    ) -> dict[str, bytes | list[bytes]]:
        """Return the stored form of a query's bounds, by their names in `Bounds`.

        For a composite sort key, each is its first value, or a JSON array of the first ones.
        """
        key = self._get_sort_field() if index is None else self._find_index(index).sort
        if bounds and key is None:
            raise InvalidRequest(f"{index or self.info.name} has no sort key; omit the bounds")
        return {name: _encode_bound(name, text, list_fields(key)) for name, text in bounds.items()}

    def render_item(self, value: Any) -> Any:
        """Return a stored value as JSON types."""
        return to_json_types(value)

    def build_item(self, value: Any, keys: tuple[str | bytes, str | bytes]) -> Record:
        """Return what to store for a user's value and keys, if the table's indexes accept it."""
        if value is None:
            raise InvalidRequest("null cannot be stored, because it means missing; use delete")
        for index in self.info.spec.indexes:
            for field in list_fields(index.partition) + list_fields(index.sort):
                if (part := extract_field(value, field)) is not None:
                    encode_field(part, field)
        return Record(*parse_keys(*keys), value)

    def is_same(self, old: Any, new: Any) -> bool:
        """Return whether replacing a stored value would change nothing."""
        return encode_value(MSGPACK, old) == encode_value(MSGPACK, new)

    def describe(self, backfill: BackfillProgress | None = None) -> Description:
        """Return the table's indexes, stream, TTL and backfill as JSON types."""
        info, expiry = self.info, self._describe_field(self.info.spec.expiry)
        return Description(
            kind=self.kind,
            state=info.state,
            created_ms=info.created_ms,
            key=None,
            sort_key=None,
            indexes=[self._describe_index(index) for index in info.spec.indexes],
            stream=self._describe_stream(),
            ttl_field=None if expiry is None else expiry["name"],
            backfill=_describe_backfill(backfill) if needs_backfill(info) else None,
        )

    def _get_sort_field(self) -> Field | None:
        return Field(("sort key",))

    def _find_index(self, name: str) -> Index:
        indexes = {index.name: index for index in self.info.spec.indexes}
        if name not in indexes:
            known = ", ".join(indexes) or "none"
            raise UnknownIndex(
                f"{self.info.name} has no index {name!r:.300}; its indexes are: {known}"
            )
        return indexes[name]

    def _describe_field(self, field: Field | str | None) -> FieldDescription | None:
        if not isinstance(field, Field):
            return None
        return {"name": ".".join(field.path), "type": field.type}

    def _describe_key(self, key: Field | Composite | str | None) -> FieldDescription | None:
        if not isinstance(key, Composite):
            return self._describe_field(key)
        fields = list(filter(None, map(self._describe_field, key.fields)))
        name = "+".join(field["name"] for field in fields)
        return {"name": name, "type": "composite", "fields": fields}

    def _describe_index(self, index: Index) -> IndexDescription:
        return {
            "name": index.name,
            "key": self._describe_key(index.partition),
            "sort_key": self._describe_key(index.sort),
            "state": "building" if index.name in self.info.building else "active",
        }

    def _describe_stream(self) -> StreamDescription | None:
        log = self.info.logs[-1] if self.info.logs else None
        if log is None or log.state == "disabled":
            return None
        return {"id": log.id, "state": log.state, "shards": log.shards, "view": None}


def _describe_backfill(progress: BackfillProgress | None) -> BackfillDescription:
    if progress is None:
        return {"percent": None, "problem": None}
    problem = None if progress.failure is None else progress.failure.sentence()
    return {"percent": 100 * progress.done // progress.partitions, "problem": problem}


def _encode_bound(name: str, text: str, fields: tuple[Field, ...]) -> bytes | list[bytes]:
    texts = [text]
    if len(fields) > 1 and text.startswith("["):
        texts = _parse_array(text, fields, "the first")
    if name == "prefix" and (kind := fields[len(texts) - 1].type) in ("number", *EXTENDED_TYPES):
        raise InvalidRequest(f"a {kind} has no prefix; give a lower and an upper bound instead")
    parts = list(map(encode_text, texts, fields, strict=False))
    return parts if len(fields) > 1 else parts[0]


def _parse_array(
    text: str, fields: tuple[Field, ...], which: Literal["each", "the first"]
) -> list[str]:
    """Return the values of a composite key as text, so that numbers keep their digits."""
    try:
        texts = json.loads(text, parse_int=str, parse_float=str)
    except ValueError, RecursionError:
        texts = None
    least = len(fields) if which == "each" else 1
    is_array = isinstance(texts, list) and least <= len(texts) <= len(fields)
    if is_array:
        texts = [
            json.dumps(each) if isinstance(each, bool) and field.type == "boolean" else each
            for each, field in zip(texts, fields, strict=False)
        ]
    if not is_array or not all(isinstance(each, str) for each in texts):
        names = ", ".join(field.path[0] for field in fields)
        raise InvalidRequest(
            f'expected a JSON array such as ["a", 1] with values for {which} of {names}, '
            f"not {text!r:.100}"
        )
    return list(texts)


def encode_text(text: str, field: Field) -> bytes:
    """Return bytes that sort like the field's values. Binary values are given as Base64."""
    if field.type == "string":
        return as_key(text)
    if field.type in EXTENDED_TYPES:
        return encode_field(text, field)
    try:
        if field.type == "number":
            return encode_field(text, field._replace(bytes_max=None))
        return b64decode(text, validate=True)
    except ValueError, InvalidRequest:
        expected = "a number" if field.type == "number" else "binary, in Base64"
        raise InvalidRequest(f"{field.path[0]} must be {expected}, not {text!r:.100}") from None
