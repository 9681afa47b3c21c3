"""Applies a codec to the values of a transactional table.

The engine stores structures, because indexes and expiry read their fields. The output of JSON or of
a typed codec is therefore stored as the structure that it describes, and any other as bytes.
"""

from typing import Any

from dynamo.codecs.values import JSON, MSGPACK, Codec, decode_value, encode_value
from dynamo.errors import CannotDecode, CannotEncode
from dynamo.transactions.values import KEEP, Written
from dynamo_client._requests.codec_checks import begin_update, check_codec, name_format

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
        self._codec, self._attempt = codec, IDENTITY

    def load(self, stored: Any) -> Any:
        self._attempt = Conversion(begin_update(self._codec))
        return self._attempt.load(stored)

    def store(self, value: Any) -> Any:
        return self._attempt.store(value)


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
