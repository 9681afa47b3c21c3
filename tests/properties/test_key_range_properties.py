"""Key ranges match slices of the sorted keys, and cursors resume them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import InvalidRequest
from dynamo.model.keys import item_key, parse_item_key
from dynamo.model.ranges import RangeScan, build_query_range, build_scan_range, encode_cursor
from dynamo.model.types import ItemKey, PartitionId, TableId

PARTITION, TABLE = PartitionId(5), TableId(3)
LONGEST = 4
PARTITIONS = 4
PIECES = st.sampled_from([b"\x00", b"\x01", b"a", b"b", b"\xfe", b"\xff"])
SORT_KEYS = st.lists(PIECES, max_size=LONGEST).map(b"".join)
KEYS = st.lists(PIECES, min_size=1, max_size=3).map(b"".join)


def read_all_pages(walk: RangeScan, held: list[ItemKey], page: int) -> list[ItemKey]:
    """Read all pages, resuming from a cursor after each."""
    found: list[ItemKey] = []
    left: RangeScan | None = walk
    while left is not None:
        after, until, reverse = span = left.span
        inside = sorted((key for key in held if after < key < until), reverse=reverse)
        some = inside[:page]
        assert span.holds(some)
        found += some
        left = left.behind(some[-1] if len(inside) > page else ItemKey(b""))
        left = left and walk.resumed(encode_cursor(left.span.edge))
    return found


@given(
    st.sets(st.tuples(KEYS, SORT_KEYS)),
    KEYS,
    SORT_KEYS,
    st.none() | SORT_KEYS,
    SORT_KEYS,
    st.booleans(),
    st.integers(1, 3),
)
def test_a_query_is_a_slice_of_the_sorted_sort_keys(
    items: set[tuple[bytes, bytes]],
    key: bytes,
    start: bytes,
    stop: bytes | None,
    prefix: bytes,
    reverse: bool,
    page: int,
) -> None:
    expected = [
        sort_key
        for of, sort_key in sorted(items)
        if of == key and start <= sort_key and sort_key.startswith(prefix)
        if stop is None or sort_key < stop
    ]
    walk = build_query_range(
        PARTITION,
        TABLE,
        key,
        start,
        stop,
        prefix,
        reverse=reverse,
        sort_key_bytes_max=LONGEST,
    )
    held = [item_key(PARTITION, TABLE, *item) for item in items]
    found = [parse_item_key(each)[3] for each in read_all_pages(walk, held, page)]
    assert found == (expected[::-1] if reverse else expected)


@given(
    st.sets(st.tuples(st.integers(0, PARTITIONS - 1), st.integers(2, 4), KEYS, SORT_KEYS)),
    st.integers(1, 3),
)
def test_scan_covers_exactly_one_table(
    items: set[tuple[int, int, bytes, bytes]], page: int
) -> None:
    held = [item_key(PartitionId(p), TableId(t), *item) for p, t, *item in items]  # type: ignore[arg-type]
    mine = sorted(key for key in held if parse_item_key(key)[1] == TABLE)
    assert read_all_pages(build_scan_range(TABLE, PARTITIONS), held, page) == mine


def test_corrupt_or_foreign_cursor_is_rejected() -> None:
    query = build_query_range(PARTITION, TABLE, b"alice", sort_key_bytes_max=LONGEST)
    other = build_query_range(PARTITION, TABLE, b"bob", sort_key_bytes_max=LONGEST)
    cursor = encode_cursor(item_key(PARTITION, TABLE, b"alice", b"x"))
    assert query.resumed(cursor).span.after == item_key(PARTITION, TABLE, b"alice", b"x")
    wrong = (b"", b"\x01", cursor[:-1], cursor[:9] + b"z" + cursor[10:], cursor + b"\x00")
    for token in wrong:
        with pytest.raises(InvalidRequest, match="earlier query or scan"):
            query.resumed(token)
    for walk in (other, build_scan_range(TableId(9), 256)):
        with pytest.raises(InvalidRequest, match="another query"):
            walk.resumed(cursor)
    with pytest.raises(InvalidRequest, match="another cluster"):
        build_scan_range(TABLE, PARTITION).resumed(cursor)
