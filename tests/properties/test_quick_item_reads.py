"""The quick paths for stored items give the results of the general ones, or decline."""

from typing import Any

import msgpack
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo.codecs.values import MSGPACK, decode_value, encode_value
from dynamo.errors import CannotDecode
from dynamo.transactions.dynamodb.definition import TableDefinition
from dynamo.transactions.dynamodb.stored_items import ItemCheck, MalformedItem
from dynamo.transactions.dynamodb.values.size import number_size
from dynamo.transactions.storage.envelope import decode_image, decode_images, encode_image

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
@example({"a": {"N": "1200"}, "b": {"N": "-0.5"}})
@example({"a": {"N": "01"}})
@example({"a": {"N": 1}})
@example({"a": "N"})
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
    with pytest.raises(CannotDecode):
        decode_images([b"\x01", image])


@given(st.lists(STORED, max_size=3))
@example([1, "x" * 5000, 2])
def test_a_page_decodes_as_its_images_do(values: list[Any]) -> None:
    images = [encode_image(value, 52_000) for value in values]  # compresses the example
    assert repr(decode_images(images)) == repr([*map(decode_image, images)])


@given(st.integers(1, 10**38 - 1), st.integers(0, 80))
def test_a_whole_number_is_one_byte_smaller_than_its_negative(digits: int, zeros: int) -> None:
    text = str(digits) + "0" * zeros
    assert min(number_size(text) + 1, 21) == number_size("-" + text)


@pytest.mark.parametrize("key", [(b"a", b""), (b"a", b"b"), (b"b", b""), (b"", b"a")])
def test_an_item_without_a_sort_key_is_loaded_only_under_its_own_key(key: Any) -> None:
    loaded = ItemCheck(TableDefinition((("pk", "S"),))).load_quickly({"pk": {"S": "a"}}, key)
    assert (loaded is not None) == (key == (b"a", b""))
