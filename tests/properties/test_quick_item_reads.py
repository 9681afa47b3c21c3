"""The quick paths for stored items give the results of the general ones, or decline."""

from typing import Any

import msgpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo.codecs.values import MSGPACK, decode_value, encode_value
from dynamo.dynamodb.definition import TableDefinition
from dynamo.dynamodb.stored_items import ItemCheck, MalformedItem
from dynamo.errors import CannotDecode
from dynamo.transactions.storage.envelope import decode_image

TEXTS = st.sampled_from(["", "a", "é", "1", "1.0", "-0.5", "AA==", "AB==", "S", "x" * 1025])
LEAVES = st.none() | st.booleans() | st.integers(0, 1) | st.just(b"a") | TEXTS
NAMES = TEXTS | st.just(1) | st.just(b"a")
KINDS = st.sampled_from(["S", "N", "B", "BOOL", "NULL", "SS", "NS", "BS", "M", "L", "X"])
VALUES = st.recursive(
    st.builds(lambda text: {"S": text}, TEXTS) | LEAVES,
    lambda inner: st.dictionaries(
        KINDS,
        LEAVES | st.lists(TEXTS | inner, max_size=2) | st.dictionaries(NAMES, inner, max_size=2),
        max_size=2,
    ),
    max_leaves=4,
)
STORED = st.recursive(
    LEAVES
    | st.floats(allow_nan=False)
    | st.binary(max_size=4)
    | st.decimals(allow_nan=False)
    | st.datetimes()
    | st.just(msgpack.ExtType(5, b"x"))
    | st.just(msgpack.Timestamp(1, 2)),
    lambda inner: st.lists(inner) | st.dictionaries(NAMES | st.just((1, (2,))), inner),
    max_leaves=6,
)
KEY = {"pk": {"S": "a"}, "sk": {"N": "1"}}


@pytest.fixture(scope="module")
def check() -> ItemCheck:
    return ItemCheck(TableDefinition((("pk", "S"), ("sk", "N"))))


def load(check: ItemCheck, value: Any) -> Any:
    try:
        return check.load(value, check.schema.encode(KEY))
    except MalformedItem:
        return None


@given(st.dictionaries(NAMES | st.sampled_from([*KEY]), VALUES, max_size=3))
@example({"pk": {"S": "b"}})
@example({"sk": {"S": "1"}})
@example({"sk": {"N": "1.0"}})
@example({"a": {"S": "a", "N": None}})
@example({"": {"S": "a"}})
@example({"a": ["S"]})
@example({"é": {"S": "é"}, "m": {"M": {"l": {"L": [{"N": "10"}, {"SS": ["a"]}]}}}})
def test_an_item_is_loaded_quickly_unless_the_full_check_would_change_or_refuse_it(
    check: ItemCheck, attributes: dict[Any, Any]
) -> None:
    value = {**KEY, **attributes}
    loaded = load(check, value)
    expected = loaded if loaded and loaded[0] == value else None
    assert check.load_quickly(value, check.schema.encode(KEY)) == expected


@pytest.mark.parametrize("value", [None, [], "S", {}, {**KEY, "a": {"S": "x" * 20_000}}])
def test_other_values_are_left_to_the_full_check(check: ItemCheck, value: Any) -> None:
    assert check.load_quickly(value, check.schema.encode(KEY)) is None


@given(STORED)
def test_an_image_decodes_as_the_codec_does(value: Any) -> None:
    image = encode_value(MSGPACK, value)
    assert repr(decode_image(image)) == repr(decode_value(MSGPACK, image))


@pytest.mark.parametrize("image", [b"\x92\x01", b"\x01\x02", b"\xa1\xfe"])
def test_a_damaged_image_cannot_be_decoded(image: bytes) -> None:
    with pytest.raises(CannotDecode):
        decode_image(image)
