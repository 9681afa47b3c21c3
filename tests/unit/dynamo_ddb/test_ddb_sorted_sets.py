"""The search for sets in an encoded response."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo_ddb.http.sorted_sets import SET_MARKER, may_have_sets


@given(st.lists(st.sampled_from([SET_MARKER, b"[", b'S":', b"x"]), max_size=8).map(b"".join))
def test_the_quick_search_equals_a_full_one(body: bytes) -> None:
    assert may_have_sets(body) == (SET_MARKER in body)
