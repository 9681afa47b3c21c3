"""Converts between `TxValue` messages and the default codec, in steps that let other work run."""

import asyncio
from collections import deque
from collections.abc import Collection, Sequence
from decimal import Decimal
from typing import Any

from dynamo.codecs.extension_types import FORMATS, format_typed, parse_typed
from dynamo.codecs.values import MSGPACK, encode_value
from dynamo.errors import InvalidRequest, ValueTooLarge
from dynamo.transactions.service.conditions import VALUE_BYTES_MAX, parse_value
from dynamo.transactions.service.requests import decode
from dynamo_protos.transactions_pb2 import TxValue

DEPTH_MAX = 24
"""Deeper parts are sent as MessagePack, because Protobuf parsers limit nesting to 100 messages."""
PATH_NAMES_MAX = 128
"""The names in the path of a comparison or a field. Raising it: converting one takes longer."""
STEPS_PER_TURN = 500
"""Elements converted before the loop runs other work."""

_SCALARS = {bool: "bool_value", float: "double_value", str: "string_value", bytes: "bytes_value"}
_TYPED = frozenset(form.python_type for form in FORMATS.values())


class ValueConverter:
    """Converts the values of one call."""

    def __init__(self) -> None:
        self._steps = 0

    async def parse(self, message: TxValue, field: str, bytes_max: int = VALUE_BYTES_MAX) -> bytes:
        """Return the encoded value. Raises InvalidRequest, which names `field`.

        Each element takes at least a byte, so a list or map that brings their number above
        `bytes_max` is refused before it is converted. The exact size is checked later.
        """
        elements = packed_bytes = 0
        root: list[Any] = [None]
        pending: list[tuple[Any, Any, TxValue]] = [(root, 0, message)]
        if message.ByteSize() > 16 * VALUE_BYTES_MAX:
            raise ValueTooLarge(f"{field} is too large; the limit is {VALUE_BYTES_MAX} bytes")
        while pending:
            parent, place, part = pending.pop()
            kind = part.WhichOneof("kind")
            if kind == "list_value":
                elements += len(part.list_value.values)
            elif kind == "map_value":
                elements += len(part.map_value.fields)
            elif kind == "msgpack_value":
                packed_bytes += len(part.msgpack_value)
            if elements > bytes_max or packed_bytes > VALUE_BYTES_MAX:
                raise ValueTooLarge(f"{field} is too large; the limit is {bytes_max} bytes")
            if kind == "list_value":
                parent[place] = values = [None] * len(part.list_value.values)
                for at, element in enumerate(part.list_value.values):
                    pending.append((values, at, element))
                    await self._step()
            elif kind == "map_value":
                # Protobuf maps have no order, but equal values must have equal encodings.
                parent[place] = fields = dict.fromkeys(sorted(part.map_value.fields))
                for name in fields:
                    pending.append((fields, name, part.map_value.fields[name]))
                    await self._step()
            else:
                parent[place] = _parse_scalar(part, kind, field)
                await self._step()
        return encode_value(MSGPACK, root[0])

    async def check_elements(self, messages: Sequence[TxValue], bytes_max: int) -> None:
        """Raise ValueTooLarge if the values together have more than `bytes_max` elements.

        It counts level by level, so the lengths of outer lists suffice to refuse a request.
        """
        if sum(each.ByteSize() for each in messages) <= 2 * bytes_max:
            return  # An element takes at least two bytes of a message.
        elements, pending = 0, deque[Collection[TxValue]]([messages])
        while pending:
            for part in pending.popleft():
                children: Collection[TxValue] = ()
                if (kind := part.WhichOneof("kind")) == "list_value":
                    children = part.list_value.values
                elif kind == "map_value":
                    children = part.map_value.fields.values()
                if (elements := elements + len(children)) > bytes_max:
                    raise ValueTooLarge(f"the values are too large; the limit is {bytes_max} bytes")
                if children:
                    pending.append(children)
                await self._step()

    async def render(self, payload: bytes | None, message: TxValue) -> None:
        """Set `message` to an encoded value, or leave it absent for None."""
        pending = [] if payload is None else [(decode(payload), message, 0)]
        while pending:
            value, part, depth = pending.pop()
            part.SetInParent()
            if type(value) is list and depth < DEPTH_MAX:
                part.list_value.SetInParent()
                for element in value:
                    pending.append((element, part.list_value.values.add(), depth + 1))
                    await self._step()
            elif type(value) is dict and depth < DEPTH_MAX and {*map(type, value)} <= {str}:
                part.map_value.SetInParent()
                for name, element in value.items():
                    pending.append((element, part.map_value.fields[name], depth + 1))
                    await self._step()
            else:
                _render_scalar(value, part)
                await self._step()

    async def _step(self) -> None:
        self._steps += 1
        if not self._steps % STEPS_PER_TURN:
            await asyncio.sleep(0)


def check_path(path: Sequence[str], field: str) -> None:
    """Raise InvalidRequest for a path of too many names, before they are converted."""
    if len(path) > PATH_NAMES_MAX:
        raise InvalidRequest(f"{field} has {len(path)} names; use at most {PATH_NAMES_MAX}")


def _parse_scalar(part: TxValue, kind: Any, field: str) -> Any:
    try:
        if kind == "decimal_value":
            return parse_typed("decimal", part.decimal_value)
        if kind == "typed_value":
            return parse_typed(part.typed_value.type, part.typed_value.text)
    except ValueError as error:
        raise InvalidRequest(f"{field} has an invalid {kind}: {error!s:.200}") from None
    if kind == "msgpack_value":
        return parse_value(part.msgpack_value, f"the msgpack_value in {field}")
    return kind and getattr(part, kind)


def _render_scalar(value: Any, part: TxValue) -> None:
    if type(value) in _SCALARS:
        setattr(part, _SCALARS[type(value)], value)
    elif type(value) is int and value < 1 << 63:
        part.int_value = value
    elif type(value) is Decimal:
        part.decimal_value = str(value)
    elif type(value) in _TYPED:
        part.typed_value.type, part.typed_value.text = format_typed(value)
    elif value is not None:
        part.msgpack_value = encode_value(MSGPACK, value)
