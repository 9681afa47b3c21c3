"""A DynamoDB table. Items are shown in DynamoDB JSON, which keeps every type and digit."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.transactions.dynamodb.definition import build_field, load_definition
from dynamo.transactions.dynamodb.errors import DynamoDBError
from dynamo.transactions.dynamodb.plain import convert_fields, looks_typed
from dynamo.transactions.dynamodb.stored_items import ItemCheck
from dynamo.transactions.dynamodb.values import Item, normalize_item
from dynamo.transactions.dynamodb.values.keys import format_key_value
from dynamo.transactions.schema import BackfillProgress, Field, TableInfo
from dynamo.transactions.table_model.description import (
    Description,
    FieldDescription,
    StreamDescription,
)
from dynamo.transactions.table_model.native import TableModel, encode_text
from dynamo.transactions.values import Record

TYPE_NAMES = {"S": "string", "N": "number", "B": "binary"}


class DynamoDBModel(TableModel):
    """As text, a number key is a decimal and a binary key is Base64."""

    kind = "dynamodb"

    def __init__(self, info: TableInfo) -> None:
        super().__init__(info)
        self.definition = load_definition(info.spec.metadata)
        self.check = ItemCheck(self.definition)
        self.schema = self.check.schema
        self._fields = [build_field(*key) for key in self.definition.keys]
        self._types = self.definition.attribute_types
        if (ttl := self.definition.ttl_attribute) is not None:
            self._types.setdefault(ttl, "N")
        self.named_fields = tuple(self._types)

    def parse_key(self, text: str) -> bytes:
        if not text:
            raise InvalidRequest(f"the key {self.schema.partition.name} cannot be empty")
        return encode_text(text, self._fields[0])

    def parse_keys(self, key: str, sort_key: str) -> tuple[bytes, bytes]:
        with _translate_errors():
            return self.schema.encode(self.schema.extract_key(self._build_key(key, sort_key)))

    def format_keys(self, key: bytes, sort_key: bytes) -> tuple[str, str]:
        partition, sort = self.schema.partition, self.schema.sort
        return format_key_value(key, partition.type), format_key_value(
            sort_key, sort.type if sort else "S"
        )

    def build_item(self, value: Any, keys: tuple[str | bytes, str | bytes] | None = None) -> Record:
        """Check an item in DynamoDB JSON or plain JSON as PutItem does.

        `keys` supply the key attributes that it lacks, and must agree with those that it has.
        """
        with _translate_errors():
            item = self._convert(value)
            if keys is not None:
                item = self._add_key(item, *map(_decode_text, keys))
            return Record(*self.check.check_keys(item), item)

    def is_same(self, old: Any, new: Any) -> bool:
        return self.check.is_same(old, new)

    def describe(self, backfill: BackfillProgress | None = None) -> Description:
        description = super().describe(backfill)
        description["key"] = self._describe_field(self._fields[0])
        description["sort_key"] = self._describe_field(self._get_sort_field())
        return description

    def _convert(self, value: Any) -> Item:
        """A key attribute tells the two notations apart, because a plain key is never a map."""
        if not isinstance(value, dict):
            raise InvalidRequest(
                f'an item of {self.info.name} must be a JSON object such as {{"status": "paid"}}, '
                f"not {value!r:.100}"
            )
        key = value.get(self.schema.partition.name)
        typed = [name for name, each in value.items() if looks_typed(each)]
        if key is None and 0 < len(typed) < len(value):
            raise InvalidRequest(
                f"the attribute {typed[0]!r:.100} is in DynamoDB JSON, but others are not; "
                f"include the key attribute {self.schema.partition.name} in the notation you mean"
            )
        is_typed = bool(typed) if key is None else isinstance(key, dict)
        return normalize_item(value if is_typed else convert_fields(value, self._types))

    def _add_key(self, item: Item, key: str, sort_key: str) -> Item:
        given = self._build_key(key, sort_key, item)
        for name, attribute in given.items():
            if item.get(name, attribute) != attribute:
                raise InvalidRequest(
                    f"the key {name} is {attribute!r:.100}, but the item has {item[name]!r:.100}; "
                    "make them equal, or omit the attribute"
                )
        return item if given.keys() <= item.keys() else normalize_item(given | item)

    def _build_key(self, key: str, sort_key: str, item: Item | None = None) -> Item:
        """Return the key attributes. `item` may supply the sort key."""
        sort, name = self.schema.sort, self.info.name
        if sort is None and sort_key:
            raise InvalidRequest(f"{name} has no sort key; omit it")
        if sort is not None and not sort_key and sort.name not in (item or {}):
            raise InvalidRequest(f"{name} has the sort key {sort.name}; give its value too")
        texts = (key, sort_key) if sort_key else (key,)
        for text, field in zip(texts, self._fields, strict=False):
            encode_text(text, field)
        pairs = zip(self.schema.attributes, texts, strict=False)
        return normalize_item({each.name: {each.type: text} for each, text in pairs})

    def _get_sort_field(self) -> Field | None:
        return self._fields[1] if len(self._fields) > 1 else None

    def _describe_field(self, field: Field | str | None) -> FieldDescription | None:
        if not isinstance(field, Field):
            return None
        return {"name": field.path[0], "type": TYPE_NAMES[field.path[1]]}

    def _describe_stream(self) -> StreamDescription | None:
        if stream := super()._describe_stream():
            stream["view"] = self.definition.stream_view
        return stream


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except DynamoDBError as error:
        raise InvalidRequest(error.message) from None


def _decode_text(key: str | bytes) -> str:
    try:
        return key if isinstance(key, str) else key.decode()
    except UnicodeDecodeError:
        raise InvalidRequest(f"the key {key!r:.100} is not text; give it in Base64") from None
