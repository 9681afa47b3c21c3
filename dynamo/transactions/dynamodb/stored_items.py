"""The one check of a DynamoDB table's items, for every way of writing them and for reading.

The transaction engine applies it to each write, wherever it runs. Clients of earlier releases did
not, so a stored item may be malformed, or pose as an item with another key.
"""

import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.toolkit.process import offload
from dynamo.transactions.dynamodb.definition import (
    TableDefinition,
    build_schema,
    is_definition,
    load_definition,
)
from dynamo.transactions.dynamodb.errors import DynamoDBError, ValidationException
from dynamo.transactions.dynamodb.values import Item, items_equal, normalize_item
from dynamo.transactions.dynamodb.values.keys import MAX_SORT_KEY_BYTES, encode_key_value
from dynamo.transactions.dynamodb.values.size import SizeBudget
from dynamo.transactions.dynamodb.values.validation import measure_normal_item
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.values import Record

StoredKey = tuple[bytes, bytes]

_QUICK_BYTES = 16 << 10
"""An item that is checked in a few milliseconds, however many elements it has."""

_FIRST_TEXT = b"\x05"
"""Encoded numbers, and the bounds of their ranges, are below this."""


class Checked(NamedTuple):
    """An item that has passed the check of its table, so that the engine need not repeat it."""

    value: Item


class Computed:
    """The gateway's function of a stored item, for `update` or as a value in a `batch_put`.

    It is not async. In a batch it raises nothing.
    """

    def __init__(self, compute: Any) -> None:
        self.compute = compute

    def __call__(self, stored: Any) -> Any:
        return self.compute(stored)


class MalformedItem(ValidationException):
    """A stored value is not an item of its table."""

    @property
    def code(self) -> str:
        return ValidationException.__name__


class ItemCheck:
    """Checks items as PutItem does."""

    def __init__(self, definition: TableDefinition) -> None:
        self.schema = build_schema(definition.keys)
        self._key_types = [(each.name, each.type) for each in self.schema.attributes]
        self._indexes = {index.name: index.build_schema() for index in definition.indexes}

    def build_record(self, raw: object, old: Any = None) -> Record:
        """Return the normalized item under its stored key. Raises DynamoDBError."""
        item = _normalize(raw)
        return Record(*self.check_keys(item, old), item)

    def check_keys(self, item: Item, old: Any = None) -> StoredKey:
        """Return a normalized item's stored key. Raises ValidationException.

        An invalid index key passes if `old` has it too, as it may be older than the index.
        """
        self.schema.extract_key(item)
        for name, index in self._indexes.items():
            if type(old) is not dict or any(item.get(at) != old.get(at) for at in index.names):
                index.check_index_key(item, name)
        return self.schema.encode(item)

    def conform(self, table: str, record: Record, old: Any = None) -> Item:
        """Return the item to store for a native write. Raises InvalidRequest."""
        try:
            built = self.build_record(record.value, old)
            self._compare_keys(built[:2], record[:2])
        except DynamoDBError as error:
            rule = f'{table} is a DynamoDB table, whose items look like {{"id": {{"S": "a"}}}}'
            raise InvalidRequest(f"{rule}: {error.message}") from None
        item: Item = built.value
        return item

    def load(self, value: Any, key: StoredKey | None = None) -> tuple[Item, int]:
        """Return a stored item and its size, which may exceed the limit. Raises MalformedItem."""
        try:
            item, size = _measure(value)
            self.schema.extract_key(item)
            if key is not None:
                self._compare_keys(self.schema.encode(item), key)
        except DynamoDBError as error:
            shown = " and ".join(f"{part!r:.100}" for part in key or () if part)
            subject = f"The item under {shown}" if key else "A stored item"
            raise MalformedItem(
                f"{subject} is malformed: {error.message}. Replace it with PutItem, or delete it"
            ) from None
        return item, size

    def load_quickly(self, value: Any, key: StoredKey) -> tuple[Item, int] | None:
        """Like `load`, without a copy; None if the item is large or may be malformed."""
        if (size := measure_normal_item(value, _QUICK_BYTES)) < 0:
            return None
        stored = key[0]
        for name, kind in self._key_types:
            part = value.get(name)
            if part is None or kind not in part or not 0 < len(stored) <= MAX_SORT_KEY_BYTES:
                return None
            if stored != (part["S"].encode() if kind == "S" else encode_key_value(part)):
                return None
            stored = key[1]
        return None if stored and len(self._key_types) == 1 else (value, size)

    def find(self, value: Any, key: StoredKey | None = None) -> Item | None:
        """Return a stored item, or None if it is missing or malformed."""
        with suppress(MalformedItem):
            return None if value is None else self.load(value, key)[0]
        return None

    def check_missing(self, key: bytes, sort_key: bytes) -> None:
        """Raise InvalidRequest if no item can have the keys under which none was found.

        A malformed item may have any keys, and must remain readable and deletable.
        """
        self.check_query(key, ())
        sort = self.schema.sort
        if sort is None and sort_key:
            raise InvalidRequest("this DynamoDB table has no sort key; omit sort_key")
        if sort is not None and not sort_key:
            raise InvalidRequest(f"this DynamoDB table has the sort key {sort.name}; pass sort_key")
        self.check_query(key, (sort_key,))

    def check_query(self, key: bytes, bounds: Iterable[bytes]) -> None:
        """Raise InvalidRequest if a key or a bound of the sort key is text in place of a number."""
        sort = self.schema.sort
        given = [(self.schema.partition, key), *((sort, each) for each in bounds if sort)]
        for attribute, value in given:
            if attribute.type == "N" and value >= _FIRST_TEXT:
                raise InvalidRequest(
                    f"the key {attribute.name} is a number, but got {value!r:.100}; pass "
                    "dynamo_client.encode_number(NUMBER), or the key of a returned record"
                )

    def is_same(self, stored: Any, item: Item) -> bool:
        """Return whether writing a checked item would change nothing."""
        try:
            return items_equal(item, stored) and self.find(stored) is not None
        except AttributeError, TypeError:
            return False

    def _compare_keys(self, own: StoredKey, stored: StoredKey) -> None:
        if own != stored:
            names = " and ".join(self.schema.names)
            raise ValidationException(f"the item's key must be that in its key attributes, {names}")


def find_item_check(info: TableInfo) -> ItemCheck | None:
    """Return the check of a DynamoDB table, or None for a native one."""
    metadata = info.spec.metadata
    return ItemCheck(load_definition(metadata)) if is_definition(metadata) else None


def _measure(value: Any) -> tuple[Item, int]:
    budget = SizeBudget(_QUICK_BYTES, "")
    try:
        return _normalize(value, budget), _QUICK_BYTES - budget.left
    except ValidationException:
        if budget.left >= 0:
            raise
    if len(value) > 1000 or any(map(_has_elements, value.values())):
        offload.charge(sys.maxsize)
    budget = SizeBudget(1 << 40, "")
    return _normalize(value, budget), (1 << 40) - budget.left


def _has_elements(value: object) -> bool:
    return isinstance(value, dict) and any(isinstance(each, dict | list) for each in value.values())


def _normalize(raw: object, budget: SizeBudget | None = None) -> Item:
    try:
        return normalize_item(raw, budget)
    except TypeError:  # Unlike JSON, MessagePack has keys of any type.
        raise ValidationException("attribute names must be strings") from None
