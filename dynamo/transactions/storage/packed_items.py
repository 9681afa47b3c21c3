"""A dense encoding for values in DynamoDB's typed JSON, such as `{"id": {"S": "a"}}`.

DynamoDB counts little more than an item's content: binary without base64, two digits to a byte,
and nothing for the types and lengths of attributes and set members. An item of 400 KB can so take
several times that as msgpack, even compressed. Here the content is stored bare, and types and
lengths go to columns of their own, which compress well once maps and sets are sorted by them.
The order within maps and sets is therefore not kept (design/transactions.md#large-items).
"""

import zlib
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterator
from io import BytesIO
from itertools import groupby
from typing import Any

import msgpack

from dynamo.errors import reraise_interrupt
from dynamo.toolkit.inputs.compression import inflate

_KINDS = ("S", "N", "B", "SS", "NS", "BS", "M", "L", "NULL")
_FALSE, _TRUE = len(_KINDS), len(_KINDS) + 1
_TAGS = {kind: tag for tag, kind in enumerate(_KINDS)}
_EXPONENT_BIAS = 129
_NUMBER_COLUMNS = 6
_REPEATS_INLINE = 4
"""A run's symbol counts up to this many members; a column has the excess."""


def pack_item(value: Any) -> bytes | None:
    """Return the encoding, or None unless this is an item with canonical numbers and base64."""
    writer = _Writer()
    try:
        writer.write_map(value)
        columns = [*map(msgpack.packb, writer.numbers), *map(bytes, writer.contents)]
    except (AttributeError, LookupError, RecursionError, TypeError, ValueError) as error:
        reraise_interrupt(error)
        return None
    packed: bytes = msgpack.packb([*map(_compress, columns)])
    return packed


def unpack_item(packed: bytes, column_bytes_max: int = 1 << 40) -> dict[str, Any]:
    """Invert `pack_item`. Raises ExpandsTooFar."""
    return _Reader([inflate(each, column_bytes_max) for each in msgpack.unpackb(packed)]).read_map()


class _Writer:
    def __init__(self) -> None:
        self.numbers: list[list[int]] = [[] for _ in range(_NUMBER_COLUMNS)]
        self._tags, self._counts, self._name_sizes, self._sizes = self.numbers[:4]
        self._runs, self._repeats = self.numbers[4:]
        self.contents = [bytearray() for _ in range(6)]
        self._initials, self._names, self._text, self._binary = self.contents[:4]
        self._exponents, self._digits = self.contents[4:]

    def write_map(self, item: dict[str, Any]) -> None:
        entries = [(name.encode(), *_parse(value)) for name, value in _expect(item, dict).items()]
        entries.sort(key=lambda each: (each[1], len(each[0]), _measure(each[2]), each[0]))
        self._counts.append(len(entries))
        initial = 0
        for name, tag, content in entries:
            self._name_sizes.append(len(name))
            self._initials.append((name[0] - initial) % 256)  # sorting keeps this small
            self._names += name[1:]
            initial = name[0]
            self._write(tag, content)

    def _write(self, tag: int, content: Any) -> None:
        self._tags.append(tag)
        if content is None:
            return
        kind = _KINDS[tag]
        if kind in ("S", "B"):
            self._sizes.append(len(content))
            (self._text if kind == "S" else self._binary).extend(content)
        elif kind == "N":
            self._write_number(content)
        elif kind == "M":
            self.write_map(content)
        elif kind == "L":
            self._counts.append(len(content))
            for each in content:
                self._write(*_parse(each))
        elif kind == "NS":
            self._counts.append(len(content))
            for each in sorted(sorted(content), key=len):
                self._write_number(each)
        elif kind == "SS":
            self._write_set([_expect(each, str).encode() for each in content], self._text)
        else:
            self._write_set([*map(_decode_base64, content)], self._binary)

    def _write_set(self, members: list[bytes], column: bytearray) -> None:
        members = sorted(sorted(members), key=len)
        runs = [(size, len([*run])) for size, run in groupby(members, len)]
        if not runs:
            raise ValueError("the set is empty")
        previous = 0
        for size, repeats in runs:  # one symbol each, because a symbol takes at least a bit
            inline = min(repeats, _REPEATS_INLINE)
            symbol = (size - previous) * _REPEATS_INLINE + inline - 1
            self._runs.append(2 * symbol + (size == runs[-1][0]))
            if inline == _REPEATS_INLINE:
                self._repeats.append(repeats - inline)
            previous = size
        column += b"".join(members)

    def _write_number(self, text: str) -> None:
        sign = "-" if text.startswith("-") else ""
        whole, _, fraction = text.removeprefix("-").partition(".")
        digits = (whole + fraction).lstrip("0")
        exponent, signed = len(digits) - len(fraction), sign + digits.rstrip("0")
        if "," in text or _format_number(signed, exponent) != text:
            raise ValueError("the number is not canonical")
        self._exponents.append(exponent + _EXPONENT_BIAS)
        self._digits += f"{signed},".encode()


class _Reader:
    def __init__(self, columns: list[bytes]) -> None:
        numbers: list[Iterator[int]] = [
            iter(msgpack.unpackb(each)) for each in columns[:_NUMBER_COLUMNS]
        ]
        self._tags, self._counts, self._name_sizes, self._sizes = numbers[:4]
        self._runs, self._repeats = numbers[4:]
        initials, *contents, exponents, digits = columns[_NUMBER_COLUMNS:]
        self._initials = iter(initials)
        self._names, self._text, self._binary = map(BytesIO, contents)
        self._numbers = (
            _format_number(signed, exponent - _EXPONENT_BIAS)
            for signed, exponent in zip(digits.decode().split(","), exponents, strict=False)
        )

    def read_map(self) -> dict[str, Any]:
        item, initial = {}, 0
        for _ in range(next(self._counts)):
            initial = (initial + next(self._initials)) % 256
            name = bytes([initial]) + self._names.read(next(self._name_sizes) - 1)
            item[name.decode()] = self._read()
        return item

    def _read(self) -> dict[str, Any]:
        if (tag := next(self._tags)) >= _FALSE:
            return {"BOOL": tag == _TRUE}
        kind = _KINDS[tag]
        if kind in ("S", "B"):
            return {kind: self._read_string(kind, next(self._sizes))}
        if kind == "N":
            return {kind: next(self._numbers)}
        if kind == "M":
            return {kind: self.read_map()}
        if kind == "L":
            return {kind: [self._read() for _ in range(next(self._counts))]}
        if kind == "NS":
            return {kind: [next(self._numbers) for _ in range(next(self._counts))]}
        if kind == "NULL":
            return {kind: True}
        size, is_last, members = 0, 0, []
        while not is_last:
            symbol, is_last = divmod(next(self._runs), 2)
            size, repeats = size + symbol // _REPEATS_INLINE, symbol % _REPEATS_INLINE + 1
            repeats += next(self._repeats) if repeats == _REPEATS_INLINE else 0
            members += [self._read_string(kind[0], size) for _ in range(repeats)]
        return {kind: members}

    def _read_string(self, kind: str, size: int) -> str:
        if kind == "S":
            return self._text.read(size).decode()
        return b2a_base64(self._binary.read(size), newline=False).decode()


def _parse(value: Any) -> tuple[int, Any]:
    """Return a typed value's tag, and its content unless the tag tells it. Strings become bytes."""
    ((kind, content),) = _expect(value, dict).items()
    if kind == "BOOL":
        return _TRUE if _expect(content, bool) else _FALSE, None
    if kind == "NULL" and content is True:
        return _TAGS[kind], None
    if kind == "S":
        return _TAGS[kind], _expect(content, str).encode()
    if kind == "B":
        return _TAGS[kind], _decode_base64(content)
    return _TAGS[kind], _expect(content, _CONTENT_TYPES[kind])


_CONTENT_TYPES = {"N": str, "M": dict, "L": list, "SS": list, "NS": list, "BS": list}


def _expect(value: Any, kind: type) -> Any:
    if type(value) is not kind:
        raise TypeError(f"expected {kind.__name__}")
    return value


def _measure(content: Any) -> int:
    return 0 if content is None else len(content)


def _decode_base64(text: str) -> bytes:
    data = a2b_base64(text)
    if b2a_base64(data, newline=False).decode() != text:
        raise ValueError("the base64 is not canonical")
    return data


def _format_number(signed: str, exponent: int) -> str:
    """Write out 0.DIGITS times ten to the power of `exponent`."""
    sign, digits = ("-", signed[1:]) if signed.startswith("-") else ("", signed)
    if not digits:
        return "0"
    if exponent <= 0:
        return f"{sign}0.{'0' * -exponent}{digits}"
    if exponent >= len(digits):
        return sign + digits.ljust(exponent, "0")
    return f"{sign}{digits[:exponent]}.{digits[exponent:]}"


def _compress(column: bytes) -> bytes:
    """Searching for repeats helps with runs, but makes random symbols longer."""
    huffman = zlib.compressobj(strategy=zlib.Z_HUFFMAN_ONLY)
    return min(huffman.compress(column) + huffman.flush(), zlib.compress(column, 1), key=len)
