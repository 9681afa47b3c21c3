"""Key schemas, the rules for key values, and their order-preserving encoding."""

from base64 import b64encode
from binascii import a2b_base64
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from dynamo.transactions.dynamodb.errors import (
    DynamoDBError,
    EmptyKey,
    ValidationException,
    invalid_parameter,
)
from dynamo.transactions.dynamodb.values.model import Item, Value, type_of
from dynamo.transactions.dynamodb.values.numbers import normalize_number
from dynamo.transactions.dynamodb.values.size import value_size
from dynamo.transactions.schema import decode_number, encode_number
from dynamo.transactions.storage.composite_keys import join_parts, join_range

MAX_PARTITION_KEY_BYTES = 2048
MAX_SORT_KEY_BYTES = 1024


def encode_key_value(value: Value) -> bytes:
    """Return bytes that sort as DynamoDB sorts values of that type: S, N or B."""
    if "S" in value:
        return str.encode(value["S"])
    return encode_number(value["N"]) if "N" in value else a2b_base64(value["B"])


def format_key_value(key: bytes, type: str) -> str:
    """Return the content of the value that `encode_key_value` turned into these bytes."""
    if type == "N":
        with suppress(ArithmeticError, LookupError, ValueError, DynamoDBError):  # a malformed key
            return normalize_number(str(decode_number(key)))
    return key.decode(errors="backslashreplace") if type != "B" else b64encode(key).decode()


@dataclass(frozen=True)
class KeyAttribute:
    """The name of a key attribute, and its type: "S", "N" or "B"."""

    name: str
    type: str


@dataclass(frozen=True)
class KeySchema:
    """The key of a table or an index. Methods take normalized items."""

    attributes: tuple[KeyAttribute, ...]
    partition_count: int = 1
    """How many of them form the partition key. Only a global index has several in either key."""

    @cached_property
    def partition_attributes(self) -> tuple[KeyAttribute, ...]:
        return self.attributes[: self.partition_count]

    @cached_property
    def sort_attributes(self) -> tuple[KeyAttribute, ...]:
        return self.attributes[self.partition_count :]

    @cached_property
    def is_composite(self) -> bool:
        """Whether the partition key or the sort key has several attributes."""
        return self.partition_count > 1 or len(self.sort_attributes) > 1

    @cached_property
    def partition(self) -> KeyAttribute:
        """A table's partition key."""
        return self.attributes[0]

    @cached_property
    def sort(self) -> KeyAttribute | None:
        """A table's sort key."""
        return next(iter(self.sort_attributes), None)

    @cached_property
    def names(self) -> tuple[str, ...]:
        return tuple(attribute.name for attribute in self.attributes)

    def check_key(self, key: Item) -> None:
        """Raise ValidationException unless `key` has valid key attributes and no others."""
        for attribute in self.attributes:
            value = key.get(attribute.name)
            if value is None or attribute.type not in value or len(key) != len(self.attributes):
                raise ValidationException("The provided key element does not match the schema")
            self.check_value(attribute, value)

    def extract_key(self, item: Item) -> Item:
        """Return the key of an item. Raises ValidationException if it is missing or invalid."""
        key = {}
        for attribute in self.attributes:
            value = item.get(attribute.name)
            if value is None:
                raise invalid_parameter(f"Missing the key {attribute.name} in the item")
            if attribute.type not in value:
                raise invalid_parameter(
                    f"Type mismatch for key {attribute.name} expected: {attribute.type} "
                    f"actual: {type_of(value)}"
                )
            self.check_value(attribute, value)
            key[attribute.name] = value
        return key

    def extract_index_key(self, item: Item, index_name: str) -> Item | None:
        """Return the index key of an item, or None if the item lacks part of it.

        Raises ValidationException if a part that is present is invalid.
        """
        key = {}
        for attribute in self.attributes:
            value = item.get(attribute.name)
            if value is None:
                continue
            if attribute.type not in value:
                raise invalid_parameter(
                    f"Type mismatch for Index Key {attribute.name} Expected: {attribute.type} "
                    f"Actual: {type_of(value)} IndexName: {index_name}"
                )
            if not value[attribute.type]:
                raise EmptyKey(
                    "One or more parameter values are not valid. A value specified for a "
                    f"secondary index key is not supported. {_describe_empty(attribute)} "
                    f"IndexName: {index_name}, IndexKey: {attribute.name}"
                )
            self.check_value(attribute, value)
            key[attribute.name] = value
        return key if len(key) == len(self.attributes) else None

    def check_index_key(self, item: Item, index_name: str) -> None:
        """Raise ValidationException unless an item with this index key may be written."""
        if (key := self.extract_index_key(item, index_name)) and self.is_composite:
            sizes = [value_size(value) for value in key.values()]
            _check_size(sum(sizes[: self.partition_count]), is_sort_key=False)
            _check_size(sum(sizes[self.partition_count :]), is_sort_key=True)

    def encode(self, item: Item) -> tuple[bytes, bytes]:
        """Return the encoded partition key and sort key. Without a sort key, that is empty."""
        if self.is_composite:
            parts = [encode_key_value(item[name]) for name in self.names]
            partition, rest = parts[: self.partition_count], parts[self.partition_count :]
            return join_parts(partition, len(partition)), join_parts(rest, len(rest))
        sort = b"" if self.sort is None else encode_key_value(item[self.sort.name])
        return encode_key_value(item[self.partition.name]), sort

    def encode_range(
        self, equal: Sequence[bytes], start: bytes | None, stop: bytes | None
    ) -> tuple[bytes, bytes | None, bytes | None]:
        """Return the partition key, and the range of sort keys, for encoded attribute values.

        The first attributes, with all of the partition key, are `equal`; the next is in the range.
        """
        count = self.partition_count
        bounds = join_range(equal[count:], start, stop, len(self.sort_attributes))
        return join_parts(equal[:count], count), *bounds

    def check_value(self, attribute: KeyAttribute, value: Value) -> None:
        """Raise ValidationException if a value of the attribute's type is empty or too long."""
        length = len(value[attribute.type])
        if not length:
            raise EmptyKey(
                "One or more parameter values are not valid. "
                f"{_describe_empty(attribute)} Key: {attribute.name}"
            )
        if length * 4 > MAX_SORT_KEY_BYTES:
            _check_size(value_size(value), is_sort_key=attribute in self.sort_attributes)


def _check_size(size: int, *, is_sort_key: bool) -> None:
    if is_sort_key and size > MAX_SORT_KEY_BYTES:
        raise invalid_parameter(
            "Aggregated size of all range keys has exceeded the size limit of 1024 bytes"
        )
    if size > MAX_PARTITION_KEY_BYTES:
        raise invalid_parameter("Size of hashkey has exceeded the maximum size limit of2048 bytes")


def _describe_empty(attribute: KeyAttribute) -> str:
    kind = "binary" if attribute.type == "B" else "string"
    return f"The AttributeValue for a key attribute cannot contain an empty {kind} value."
