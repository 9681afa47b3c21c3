"""The arguments and the errors of an increment."""

from typing import Final

from dynamo.codecs.values import CODECS, Codec
from dynamo.errors import DynamoError, InvalidRequest
from dynamo.messages.strong import AS_MSGPACK, INTEGER_LIMIT, Increment
from dynamo.strong.increments import ID_IS_SPENT, validate_increment
from dynamo.strong.integers import ENCODINGS, describe_non_integer, is_int64
from dynamo.strong.register import Verdict
from dynamo.util.tuples import new_tuple
from dynamo_client._requests.codec_checks import find_converter
from dynamo_client.errors import NotAnInteger, NotFound, OutOfBounds

BY_CODEC: Final = -1
"""In place of an encoding: only the client's codec can read or validate the value."""


def choose_encoding(codec: Codec) -> int:
    """Return how a codec writes integers, or BY_CODEC."""
    if CODECS.get(codec.name) == codec:
        return ENCODINGS[codec.name]
    converter = find_converter(codec)
    return AS_MSGPACK if converter is not None and converter.value_type is int else BY_CODEC


def parse_increment(
    amount: object, minimum: object, maximum: object, create: object, encoding: int
) -> Increment:
    """Check the arguments of an increment. Raises InvalidRequest."""
    if type(create) is not bool:
        raise InvalidRequest(f"create must be True or False, not {create!r}")
    lowest = -INTEGER_LIMIT if minimum is None else _as_int64("minimum", minimum)
    highest = INTEGER_LIMIT - 1 if maximum is None else _as_int64("maximum", maximum)
    fields = _as_int64("amount", amount), lowest, highest, create, encoding, 0, b""
    increment = new_tuple(Increment, fields)
    if (failure := validate_increment(increment)) is not None:
        raise failure.error()
    return increment


def build_refusal(verdict: int, number: int, increment: Increment, codec: Codec) -> DynamoError:
    """Return the error for any verdict but APPLIED."""
    if verdict == Verdict.OUT_OF_BOUNDS:
        return OutOfBounds(number, increment.amount, increment.minimum, increment.maximum)
    if verdict == Verdict.MISSING:
        return NotFound("the item has no value to increment; put one first, or let it be created")
    if verdict == Verdict.NOT_AN_INTEGER:
        return NotAnInteger(describe_non_integer(codec.name))
    return ID_IS_SPENT.error()


def _as_int64(name: str, value: object) -> int:
    if isinstance(value, int) and type(value) is not bool and is_int64(number := int(value)):
        return number
    is_long = isinstance(value, int) and value.bit_length() > 128
    shown = "a longer one" if is_long else repr(value)
    raise InvalidRequest(f"{name} must be an int from -2**63 to 2**63 - 1, not {shown}")
