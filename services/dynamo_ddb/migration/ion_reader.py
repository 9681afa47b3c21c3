"""Reads items in Amazon Ion, with DynamoDB's type mapping. It needs the `ion` extra.

The library's C extension is not used: a malformed file must not be able to end the gateway.
"""

import codecs
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import IO, Any

from amazon.ion.core import IonEventType, IonType
from amazon.ion.reader import NEXT_EVENT, blocking_reader
from amazon.ion.reader_binary import binary_reader
from amazon.ion.reader_managed import managed_reader
from amazon.ion.reader_text import reader as text_reader

from dynamo.dynamodb.values import MAX_ITEM_BYTES, Value
from dynamo.dynamodb.values.validation import MAX_DEPTH
from dynamo.inputs.errors import InputError
from dynamo.inputs.source import Source
from dynamo_ddb.migration.reader import ImportedItem

RECORD_BYTES_MAX = 3 << 20
"""The text of one item. That of 400 KB of control characters has 2.4 MB."""
TOKEN_BYTES_MAX = 600 << 10
"""One value with the space before it, such as 400 KB in Base64. An escape counts as one byte."""
SYMBOLS_MAX = 100_000
"""Defined since the last version marker. A long one counts once for each 100 bytes."""

_BINARY_MARKER = b"\xe0\x01\x00\xea"
_SETS = {f"$dynamodb_{type}S": type for type in "SNB"}
_ENDS = IonEventType.CONTAINER_END, IonEventType.STREAM_END
_NUMBERS = IonType.INT, IonType.DECIMAL, IonType.TIMESTAMP, IonType.SYMBOL
_READ_BYTES, _NUMBER_BYTES = 1024, 72 << 10
"""The second includes the field's name."""
_BINARY_TOKEN_S = 1.0
"""CPU time. A valid token takes milliseconds, but a length of many bytes takes quadratic time."""
_SCALARS: dict[IonType, Callable[[Any], Value]] = {
    IonType.STRING: lambda value: {"S": str(value)},
    IonType.BOOL: lambda value: {"BOOL": bool(value)},
    IonType.INT: lambda value: {"N": str(Decimal(value))},
    IonType.DECIMAL: lambda value: {"N": str(value)},
    IonType.BLOB: lambda value: {"B": b64encode(value).decode()},
}


def read_items(source: Source) -> Iterator[ImportedItem]:
    """Yield unchecked items from text or binary Ion, alone or in lists. Raises InputError."""
    number = 1
    try:
        parser = _Parser(source.stream)
        for first in parser.read_level(0):
            is_list = first.ion_type is IonType.LIST and _is_start(first)
            for event in parser.read_level(1) if is_list else [first]:
                yield ImportedItem(parser.read_item(event), source.name, None, number)
                number += 1
    except InputError:
        raise
    except Exception as error:  # The parser raises many types.
        problem = f"item {number}: invalid Ion: {error!s:.200}"
        raise InputError(source.name, None, problem) from None


class _Parser:
    """Stands between the library's layers, to bound each item, number and symbol table."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._head, self._stream = stream.read(4), stream
        self._is_binary = self._head == _BINARY_MARKER
        self._decoder = codecs.getincrementaldecoder("utf-8-sig")()
        # Given bytes, the parser would read text as Latin-1.
        self._raw = binary_reader() if self._is_binary else text_reader(is_unicode=True)
        self._events = blocking_reader(managed_reader(self), self, _READ_BYTES)
        self._item_bytes = self._token_bytes = self._elements = self._symbols = 0
        self._token_s, self._depth = 0.0, 0

    def read_level(self, depth: int) -> Iterator[Any]:
        """Yield the first event of each value in the current container."""
        while True:
            self._depth = depth
            event = self._events.send(NEXT_EVENT)
            if event.event_type is IonEventType.STREAM_END and depth:
                raise ValueError("the file is truncated")
            if event.event_type in _ENDS:
                return
            yield event

    def read_item(self, first: Any) -> object:
        record = self._read_value(first).get("M", {})
        if [*record] != ["Item"] or "M" not in record["Item"]:
            raise ValueError("expected {Item: {...}}")
        self._item_bytes = self._elements = 0
        return record["Item"]["M"]

    def read(self, size: int) -> bytes | str:
        """Give the library more input."""
        content, self._head = self._head + self._stream.read(size), b""
        self._item_bytes += len(content)
        escapes = 0 if self._is_binary else min(5 * content.count(b"\\"), len(content))
        self._token_bytes += len(content) - escapes
        if self._token_bytes > TOKEN_BYTES_MAX:
            raise ValueError(f"a value or a comment is longer than {TOKEN_BYTES_MAX:,} bytes")
        if self._item_bytes > RECORD_BYTES_MAX:
            raise ValueError(f"longer than {RECORD_BYTES_MAX:,} bytes")
        return content if self._is_binary else self._decoder.decode(content, not content)

    def send(self, request: Any) -> Any:
        """Give the library's symbol layer the next raw event."""
        started_s = time.thread_time() if self._is_binary else 0.0
        event = self._raw.send(request)
        if not event.event_type.is_stream_signal:
            self._check(event)
            self._token_bytes, self._token_s = 0, 0.0
        elif self._is_binary:
            self._token_s += time.thread_time() - started_s
            if self._token_s > _BINARY_TOKEN_S:
                raise ValueError("a length or a symbol's id has too many bytes")
        return event

    def _check(self, event: Any) -> None:
        self._elements += event.event_type is not IonEventType.CONTAINER_END
        if self._elements > MAX_ITEM_BYTES // 2 or event.depth > MAX_DEPTH + 3:
            raise ValueError("the item is too large, or nested too deeply")
        if event.event_type is IonEventType.VERSION_MARKER:
            self._symbols = 0
        elif event.depth > self._depth:  # Only a symbol table is read without being asked for.
            self._symbols += 1 + self._token_bytes // 100
            if event.ion_type is IonType.INT or self._symbols > SYMBOLS_MAX:
                raise ValueError("it imports a shared symbol table, or defines too many symbols")
        elif event.depth == 0 and event.annotations:
            self._item_bytes += self._symbols  # The library copies them to each new table.
        if event.ion_type in _NUMBERS and self._token_bytes > _NUMBER_BYTES:
            raise ValueError(f"the {event.ion_type.name.lower()} has too many digits")

    def _read_value(self, event: Any) -> Value:
        type = event.ion_type
        if _is_start(event):
            level = self.read_level(event.depth + 1)
            if type is IonType.STRUCT:
                return {"M": {each.field_name.text: self._read_value(each) for each in level}}
            if type is IonType.LIST:
                return _build_list([self._read_value(each) for each in level], event.annotations)
        elif (value := event.value) is None:
            return {"NULL": True}
        elif type in _SCALARS:
            return _SCALARS[type](value)
        raise ValueError(f"DynamoDB has no type for a {type.name.lower()}")


def _is_start(event: Any) -> bool:
    return event.event_type is IonEventType.CONTAINER_START


def _build_list(members: list[Value], annotations: Any) -> Value:
    type = next((_SETS[each.text] for each in annotations if each.text in _SETS), None)
    if type is None:
        return {"L": members}
    if any(type not in member for member in members):
        raise ValueError(f"a set of {type} has a member of another type")
    return {f"{type}S": [member[type] for member in members]}
