"""The JSON codec writes only what every client can read."""

from functools import reduce

import pytest

from dynamo.codecs.values import JSON, JSON_DEPTH_MAX, decode_value, encode_value
from dynamo.errors import CannotEncode
from dynamo_client.transactions.conversion import Conversion


@pytest.mark.parametrize("wrap", [lambda x, _: [x], lambda x, _: (x,), lambda x, _: {"k": x}])
def test_one_level_too_many_is_refused(wrap):
    deepest = reduce(wrap, range(JSON_DEPTH_MAX), 1)
    payload = encode_value(JSON, deepest)
    assert encode_value(JSON, decode_value(JSON, payload)) == payload
    with pytest.raises(CannotEncode, match="at most 900 levels"):
        encode_value(JSON, [deepest])


def test_a_wide_value_is_not_deep():
    wide = [{"text": "[{" * 1000}, *[[]] * 1000]
    assert decode_value(JSON, encode_value(JSON, wide)) == wide


def test_a_transactional_table_still_reads_a_deeper_value() -> None:
    stored = reduce(lambda inner, _: [inner], range(JSON_DEPTH_MAX + 20), 1)
    assert Conversion(JSON).load(stored) == stored
    with pytest.raises(CannotEncode):
        Conversion(JSON).store(stored)
