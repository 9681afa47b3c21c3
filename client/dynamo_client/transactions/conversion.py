"""Applies a codec to the values of a transactional table.

The engine stores structures, because indexes and expiry read their fields. The output of JSON or of
a typed codec is therefore stored as the structure that it describes, and any other as bytes.
"""

from enum import Enum
from typing import Any, NamedTuple

from dynamo.codecs.values import JSON, MSGPACK, Codec, decode_value, encode_value
from dynamo.errors import CannotDecode, CannotEncode
from dynamo.model.update_results import DELETE, check_returned
from dynamo.transactions.values import KEEP, Written
from dynamo_client._requests.codec_checks import (
    begin_update,
    check_codec,
    find_converter,
    name_format,
)

_STRUCTURED = {codec.name: codec for codec in (MSGPACK, JSON)}


class Conversion:
    """Converts between a caller's values and stored ones. None, for a missing item, stays None."""

    def __init__(self, codec: Codec) -> None:
        """Raises InvalidRequest for what is no codec."""
        self._codec = check_codec(codec)
        self._format = _STRUCTURED.get(name_format(codec))
        self.is_identity = codec == MSGPACK
        self.hides_fields = self._format is None

    def store(self, value: Any) -> Any:
        """Raises CannotEncode."""
        if self.is_identity or value is None or value is KEEP:
            return value
        payload = encode_value(self._codec, value)
        stored = payload if self._format is None else decode_value(self._format, payload)
        if stored is None:
            raise CannotEncode(f"{self._codec.name} wrote the value as null, which means missing")
        return stored

    def load(self, stored: Any) -> Any:
        """Raises CannotDecode."""
        if self.is_identity or stored is None:
            return stored
        problem = f"the stored value was not written with {self._codec.name}"
        if self._format is not None:
            try:
                stored = encode_value(self._format, stored)
            except CannotEncode as error:
                raise CannotDecode(f"{problem}: {error.__cause__}") from None
        elif type(stored) is not bytes:
            raise CannotDecode(f"{problem}: it is {type(stored).__name__}, not bytes")
        return decode_value(self._codec, stored)

    def load_written(self, written: Written) -> Written:
        return written if self.is_identity else _LoadedWritten(written, self)


IDENTITY = Conversion(MSGPACK)


class UpdateConversion:
    """Converts the argument of an update function and then its result, any number of times."""

    def __init__(self, codec: Codec) -> None:
        self._codec = codec
        self._attempt = IDENTITY
        self._had_value = False

    def load(self, stored: Any) -> Any:
        self._had_value = stored is not None
        if self._codec is not MSGPACK:
            self._attempt = Conversion(begin_update(self._codec))
        return self._attempt.load(stored)

    def store(self, value: Any) -> Any:
        check_returned(value, had_value=self._had_value)
        return None if value is DELETE else self._attempt.store(value)


class _TypedRead(NamedTuple):
    item: object
    value_type: Any
    payload: bytes
    value: Any
    conversion: Conversion


class TransactionConversion:
    """Carries the fields that a type lacks from the gets of a transaction to its puts."""

    def __init__(self) -> None:
        self._reads: list[_TypedRead] = []

    def load(self, item: object, codec: Codec, payload: bytes) -> Any:
        """Convert an item's stored value, given in the default codec. Raises CannotDecode."""
        stored, converter = decode_value(MSGPACK, payload), find_converter(codec)
        if converter is None or stored is None:
            return Conversion(codec).load(stored)
        source = item, converter.value_type, payload
        earlier = (read.conversion for read in self._reads if read[:3] == source)
        conversion = next(earlier, None) or Conversion(begin_update(codec))
        value = conversion.load(stored)
        self._reads.append(_TypedRead(*source, value, conversion))
        return value

    def store(self, item: object, codec: Codec, value: Any) -> Any:
        """Convert a value that was read from any item, or else replaces this item's last read."""
        converter = find_converter(codec)
        reads = [
            each for each in self._reads if converter and each.value_type == converter.value_type
        ]
        sources = [read for read in reads if read.value is value]
        sources = sources or [read for read in reads if read.item == item]
        return (sources[-1].conversion if sources else Conversion(codec)).store(value)

    def forget(self, item: object) -> None:
        """Note a delete: the item's next value is new. The old one may still be moved elsewhere."""
        self._reads = [
            read._replace(item=None) if read.item == item else read for read in self._reads
        ]


def unwrap_enums(key: Any) -> Any:
    """Return an index key or bound as `typed` stores it."""
    if isinstance(key, list | tuple) and any(isinstance(part, Enum) for part in key):
        return [*map(unwrap_enums, key)]
    return key.value if isinstance(key, Enum) and not isinstance(key, str | int) else key


class _LoadedWritten(Written):
    """Decodes on access, so that a write does not fail for an old value that nobody reads."""

    __slots__ = ("_conversion", "_written")

    def __init__(self, written: Written, conversion: Conversion) -> None:
        self._written, self._conversion = written, conversion

    @property
    def old(self) -> Any:
        return self._conversion.load(self._written.old)

    @property
    def new(self) -> Any:
        return self._conversion.load(self._written.new)

    def __repr__(self) -> str:
        return repr(self._written)
