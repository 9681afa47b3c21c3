"""Consecutive pages equal one read of the range, wherever replica responses are truncated."""

from hypothesis import given
from hypothesis import strategies as st
from samples.records import record

from dynamo.coordination.reads.pages import RangeResponse, merged_page, select_visible
from dynamo.model.keys import item_key
from dynamo.model.ranges import KeyRange
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.records.codec import decode_record
from dynamo.records.record import EMPTY_RECORD, RetryWindow, merge, siblings

WINDOW = RetryWindow(64, 10_000)
KEYS = [item_key(PartitionId(1), TableId(1), b"shelf", b"%02d" % n) for n in range(12)]
ALL = KeyRange(ItemKey(KEYS[0][:-2]), ItemKey(KEYS[0][:-3] + b"\x02"))
RECORDS = st.builds(
    lambda counter, actor, gone: record(counter, None if gone else b"%d" % counter, actor),  # type: ignore[arg-type]
    st.integers(1, 3),
    st.sampled_from(["n1/a", "n2/a"]),
    st.booleans(),
)
REPLICAS = st.lists(st.dictionaries(st.sampled_from(KEYS), RECORDS), min_size=1, max_size=4)


def answer(held: dict[ItemKey, bytes], span: KeyRange, limit: int) -> RangeResponse:
    inside = [key for key in held if span.after < key < span.until]
    inside.sort(reverse=span.reverse)
    items = tuple((key, held[key]) for key in inside[:limit])
    return RangeResponse(items, len(inside) > limit)


def live(replicas: list[dict[ItemKey, bytes]], key: ItemKey) -> list[bytes]:
    """Return an item's values according to a naive merge."""
    joined = EMPTY_RECORD
    for held in replicas:
        if key in held:
            joined = merge(joined, decode_record(held[key]), "siblings", WINDOW)
    return sorted(value.payload for value in siblings(joined) if value.payload is not None)


@given(REPLICAS, st.booleans(), st.integers(1, 5), st.sampled_from([1, 150, 10_000]), st.data())
def test_pages_are_the_naive_merge(
    replicas: list[dict[ItemKey, bytes]],
    reverse: bool,
    limit: int,
    bytes_max: int,
    data: st.DataObject,
) -> None:
    span, found = ALL._replace(reverse=reverse), []
    while True:
        answers = [
            (NodeId(f"n{place}"), answer(held, span, data.draw(st.integers(1, 4))))
            for place, held in enumerate(replicas)
        ]
        page = merged_page(answers, "siblings", WINDOW, reverse=reverse)
        visible = select_visible(page, limit, bytes_max, "siblings")
        assert len(visible.items) <= limit
        found += [(key, sorted(payloads)) for key, payloads, _ in visible.items]
        if not visible.upto:
            break
        assert span.holds([visible.upto]), "each page goes on"
        span = span.behind(visible.upto)
    expected = [(key, values) for key in KEYS if (values := live(replicas, key))]
    assert found == (expected[::-1] if reverse else expected)


def test_divergent_items_are_listed() -> None:
    old, new = record(1), record(2)
    mine = {KEYS[0]: new, KEYS[1]: new, KEYS[2]: new}
    theirs = {KEYS[0]: new, KEYS[1]: old}
    answers = [(NodeId("n1"), answer(mine, ALL, 9)), (NodeId("n2"), answer(theirs, ALL, 9))]
    assert merged_page(answers, "siblings", WINDOW, reverse=False).differing == KEYS[1:3]
