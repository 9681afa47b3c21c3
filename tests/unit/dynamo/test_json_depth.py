"""The JSON codec takes values as deep as Python does."""

from functools import reduce

import pytest

from dynamo.codecs.values import JSON, decode_value, encode_value
from dynamo.errors import CannotDecode, CannotEncode
from dynamo_client.transactions.conversion import Conversion


def nest(levels):
    return reduce(lambda inner, _: [inner], range(levels), 1)


def test_a_deep_value_is_written_and_read():
    value = nest(950)
    assert decode_value(JSON, encode_value(JSON, value)) == value
    assert Conversion(JSON).load(value) == value


@pytest.mark.slow
def test_a_value_that_exhausts_the_stack_is_refused():
    levels = 300_000
    with pytest.raises(CannotEncode):
        encode_value(JSON, nest(levels))
    with pytest.raises(CannotDecode):
        decode_value(JSON, b"[" * levels + b"]" * levels)
