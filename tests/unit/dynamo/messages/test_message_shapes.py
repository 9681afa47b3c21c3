"""`parse` accepts every declared message and rejects every other shape."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from samples.message_samples import ACCEPT, KEY, LINK, PREPARE, PROMISE, SAMPLES, STRONG_WRITE

from dynamo.errors import ProtocolViolation
from dynamo.messages import anti_entropy as x
from dynamo.messages import gossip as d
from dynamo.messages import kv as m
from dynamo.messages import membership as c
from dynamo.messages import (
    passes,
    shipping,
    topics,  # noqa: F401 (declares every message)
)
from dynamo.messages import stream as w
from dynamo.messages import strong as p
from dynamo.messages import versions as v
from dynamo.messages.floors import NODES_AT_ONCE_MAX
from dynamo.messages.registry import SPECS, parse

IDS = [f"{type(sample).__name__}-{number}" for number, sample in enumerate(SAMPLES)]
WRONG: list[Any] = [None, 1, -1, 1.5, True, "text", b"bytes", (), (1,), ("x",), {}, {"a": 1}]


@pytest.mark.parametrize("sample", SAMPLES, ids=IDS)
def test_a_message_is_parsed_as_itself(sample: Any) -> None:
    assert parse(tuple(sample)) == sample
    assert type(parse(tuple(sample))) is type(sample)


@pytest.mark.parametrize("sample", SAMPLES, ids=IDS)
def test_a_wrong_field_count_is_rejected(sample: Any) -> None:
    raw = tuple(sample)
    for wrong in (raw[: -1 - len(SPECS[raw[0]].absent)], (*raw, 0), raw[:1], (*raw, None)):
        if wrong != tuple(sample):  # A message may have no field but its kind.
            assert_rejected(wrong)


@pytest.mark.parametrize("sample", SAMPLES, ids=IDS)
def test_a_field_of_another_type_is_refused(sample: Any) -> None:
    raw = tuple(sample)
    allowed = {
        tuple(map(type, other)) for other in SAMPLES if type(other) is type(sample)
    } | optional_shapes(raw)
    for place in range(1, len(raw)):
        for value in WRONG:
            changed = (*raw[:place], value, *raw[place + 1 :])
            if tuple(map(type, changed)) not in allowed:
                assert_rejected(changed)


def optional_shapes(raw: tuple[Any, ...]) -> set[tuple[type, ...]]:
    """Return the type signatures that optional fields allow."""
    optional = {m.PUT: (7, 8), m.REPLICA_GET: (3,), m.REPLICA_RECORD: (2,), m.REPLICA_DIGEST: (2,)}
    optional[m.MERGEABLE_PUT] = optional[m.PUT]
    shapes = {tuple(map(type, raw))}
    for place in optional.get(raw[0], ()):
        for kind in (bytes, type(None)):
            shapes |= {(*shape[:place], kind, *shape[place + 1 :]) for shape in set(shapes)}
    return shapes


def test_every_kind_has_a_sample_and_a_parser() -> None:
    assert {sample[0] for sample in SAMPLES} == set(SPECS)


@pytest.mark.parametrize(
    "raw",
    [
        (),
        (0,),
        (9, 1),
        (999, 1),
        ("put", 1),
        (None,),
        ({}, 1),
        ((), 1),
        (m.REPAIR_REQUEST, b"short"),
        (m.REPLICA_PUT, 1, b"short", b"record", b""),
        (m.REPLICA_GET, 1, b"", None),
        (m.REPLICA_SCAN, 1, -1, b""),
        (m.REGISTER_SCAN, 1, 0, b"", ()),
        (m.REGISTER_SCAN, 1, 0, b"", (1 << 40,)),
        (m.REPLICA_SCAN, 1, 1 << 16, b""),
        (m.HINT_PUT, 1, b"short", b"record", b"", "n2"),
        (m.HINT_PUT, 1, KEY, b"record", b"", ""),
        (m.HINT_PUT, 1, KEY, b"record", b"", "n" * 64),
        (m.REPLICA_STORED, (1, "2"), True),
        (m.REPLICA_STORED, (1, True), True),
        (m.REPLICA_PAGE, 1, ((KEY,),), True, True, ()),
        (m.REPLICA_PAGE, 1, ((KEY, b"r", b"x"),), True, True, ()),
        (m.REPLICA_PAGE, 1, ((b"short", b"r"),), True, True, ()),
        (m.REPLICA_PAGE, 1, ((KEY, None),), True, True, ()),
        (m.REPLICA_PAGE, 1, (KEY,), True, True, ()),
        (passes.COMPARE_PASS, 1, 1, False, 0, ((1, 3, 0),)),
        (passes.COMPARE_PASS, 1, 1, False, 0, ((1 << 16, 3, 0, 5),)),
        (passes.COMPARE_PASS, 1, 1, False, 0, ((1, 3, 0, b""),)),
        (passes.COMPARE_PASS, 1, 1, False, 0, ((1, 3, -1, 5),)),
        (passes.COMPARE_PASS, 1, 1, False, 0, (5,)),
        (passes.COMPARE_PASS, 1, 1, False, 0, ((1, 3, 0, 5),) * (NODES_AT_ONCE_MAX + 1)),
        (passes.COMPARE_PASS, 1, 1, False, 0, ((1, 3, 1057, 9),)),
        (passes.PASS_DIFFERS, 1, {}, ((1, 3, 0, b"\x00\x00\x00\x01"),), (), ()),
        (passes.PASS_DIFFERS, 1, {}, (), (), ((1, 3, {"n1/a": -1}),)),
        (passes.PULL_ITEMS, 1, 1, False, 1, 3, b"", b"", KEY, bytes(13), False),
        (passes.FETCH_ITEMS, 1, 1, False, 1, 3, ()),
        (passes.PULLED_ITEMS, 1, {}, ((b"short", b"record"),), (), KEY),
        (x.TREE_SKETCH, 1, bytes(8), (KEY,) * 16),
        (x.TREE_SKETCH, 1, bytes(8192), (KEY,)),
        (x.TREE_SKETCH, 1, bytes(8192), (5,) * 16),
        (x.TREE_SKETCH, 1, bytes(8192), (bytes(5000),) * 16),
        (m.REPLICA_PAGE, 1, (), True, True, ((1, 3),)),
        (m.REPLICA_PAGE, 1, (), True, True, ((1 << 16, 3, 5),)),
        (m.REPLICA_PAGE, 1, (), True, True, ((1, 3, -1),)),
        (passes.PASS_DIFFERS, 1, {}, (), (5,), ()),
        (passes.PASS_DIFFERS, 1, {}, (), ((1, 3, 5),) * (NODES_AT_ONCE_MAX + 1), ()),
        (passes.FETCH_ITEMS, 1, 1, False, 1, 3, (b"short",)),
        (passes.FETCH_ITEMS, 1, 1, False, 1, 3, (KEY,) * (x.KEYS_AT_ONCE_MAX + 1)),
        (x.STABLE_VECTOR_REQUEST, 1, ((1, 3, 5, {}),)),
        (x.STABLE_VECTOR_REQUEST, 1, ((1, 3, 1 << 64, {}, {}),)),
        (x.STABLE_VECTOR_REQUEST, 1, ((1 << 16, 3, 5, {}, {}),)),
        (x.STABLE_VECTOR_REQUEST, 1, ((1, 3, 5, {"n1/a": "9"}, {}),)),
        (x.STABLE_VECTOR_REQUEST, 1, ((1, 3, 5, {}, {5: 9}),)),
        (x.STABLE_VECTOR_REQUEST, 1, ((1, 3, 5, {}, {}),) * (x.CLAIMS_AT_ONCE_MAX + 1)),
        (x.GC_SAFETY_REQUEST, 1, 3, ((1, 3, ()),) * (x.PLACES_AT_ONCE_MAX + 1)),
        (x.GC_SAFETY_REQUEST, 1, 3, ((1, 3, (4,)),)),
        (x.GC_SAFETY_REQUEST, 1, 3, ((1 << 16, 3, ()),)),
        (x.GC_SAFETY_RESPONSE, 1, ((1, 3, {}),) * (x.PLACES_AT_ONCE_MAX + 1)),
        (x.GC_SAFETY_RESPONSE, 1, ((1, 3, {"a": -1}),)),
        (x.GC_SAFETY_RESPONSE, 1, ((1, 3),)),
        (x.STABLE_VECTOR_RESPONSE, 1, (5,)),
        (c.EPOCH_REPORT, -1, "a", ()),
        (c.EPOCH_REPORT, 2, "a", (("why",),)),
        (c.EPOCH_REPORT, 2, "a", (("why", b"odd"),)),
        (c.EPOCH_REPORT, 2, "a", ("why",)),
        (c.CLIENT_EPOCH, -1),
        (c.CLIENT_EPOCH, 1 << 62),
        (w.WATCH_RESPONSE, 1, (KEY,), b"", 0, ((1, 2, "n1"), (1, 2, "n1"))),
        (w.CHANGES_RESPONSE, 1, (KEY,), "n1/a", 0, 0, True, ((1, 2, 3),)),
        (v.VERSIONS_RESPONSE, 1, ((1,),), (1, 2, "n1"), False),
        (v.VERSIONS_RESPONSE, 1, (), (1, 2), False),
        (v.STRONG_VERSIONS, 1, 0, 0, 9, b"k", b"", b"", (0, -1, ""), (1, 2, "n1")),
        (v.REPLICA_VERSIONS_REQUEST, 1, KEY, 1, "n1/a", -1, (0, 0, "")),
        (v.REPLICA_VERSIONS_RESPONSE, 1, (1, 2, "n1"), (1, 3, "n1"), (LINK[:4],), True, False),
        (
            v.REPLICA_VERSIONS_RESPONSE,
            1,
            (1, 2, "n1"),
            (1, 3, "n1"),
            ((*LINK[:3], (5,), LINK[4]),),
            True,
            False,
        ),
        (m.GET_RESPONSE, 1, (b"a", None), b"c", 5),
        (m.GET_RESPONSE, 1, ("a",), b"c", 5),
        (shipping.SHIPMENT, 1, ((KEY, b"record", b""),), (1,), False),
        (shipping.SHIPPING_REPORT, 1, (("us", "5"),), (), (), False),
        (p.STRONG_PUTS, 1, 0, 0, 9, ()),
        (p.STRONG_PUTS, 1 << p.ITEM_ID_SHIFT, 0, 0, 9, (STRONG_WRITE,)),
        (p.STRONG_PUTS, 1, 0, 0, 9, (STRONG_WRITE[:-1],)),
        (p.PREPARE_BATCH, ((p.RESERVE_PREPARE, *PREPARE[1:]),)),
        (p.PREPARE_BATCH, ((*PREPARE[:3], (1, -1, "")),)),
        (p.PROMISE_BATCH, ((*PROMISE[:3], None, True),)),
        (p.ACCEPT_BATCH, ((p.JOINER_ACCEPT, *ACCEPT[1:]),)),
        (p.ACCEPTED_BATCH, ("4",)),
        (d.PROBE, 1, -1, 0),
        (d.PROBE, 1, 1 << 62, 0),
        (d.PROBE, 1, 0, 4),
        (d.PROBE_RESPONSE, 1, -1),
        (d.PROBED_FOR, 1, "n3", 1 << 62),
        (d.GOSSIP_PUSH, 1, 0, ("n3",)),
        (d.GOSSIP_PUSH, 1, 0, (("n3", 1),)),
        (d.GOSSIP_PULL, 1, 0, (("n3", 1, 4),)),
        (d.GOSSIP_PULL, 1, 0, (("n3", -1, 0),)),
        (d.GOSSIP_PULL, 1, 0, ((b"n3", 1, 0),)),
        (m.FAILED, 1, 1, "why", 2, 1, 3, ("n1",), True, 0),
        (m.FAILED, 1, 1, "why", 2, 1, 3, (("n1",),), True, 0),
        (m.FAILED, 1, 1, "why", 2, 1, 3, (("n1", 5),), True, 0),
    ],
    ids=repr,
)
def test_invalid_ranges_and_nested_values_are_rejected(raw: tuple[Any, ...]) -> None:
    assert_rejected(raw)


@pytest.mark.parametrize("field", range(len(ACCEPT)))
def test_a_batch_takes_exactly_the_accepts_that_are_valid_alone(field: int) -> None:
    def is_valid(raw: tuple[Any, ...]) -> bool:
        with suppress(ProtocolViolation):
            return bool(parse(raw))
        return False

    for value in (None, True, 2, 1 << 62, 2.5, "k", b"k", KEY, (), (1, 3, "n"), (1, 1, b"n")):
        request = (*ACCEPT[:field], value, *ACCEPT[field + 1 :])
        assert is_valid((p.ACCEPT_BATCH, (ACCEPT, request))) == is_valid(request), value


anything = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(), st.floats(), st.binary(), st.text()),
    lambda inner: st.one_of(
        st.lists(inner, max_size=4).map(tuple), st.dictionaries(st.text(), inner, max_size=3)
    ),
    max_leaves=12,
)


@pytest.mark.slow
@given(st.sampled_from(sorted(SPECS)), st.lists(anything, max_size=12))
def test_arbitrary_fields_are_parsed_or_rejected(kind: int, fields: list[Any]) -> None:
    raw = (kind, *fields)
    with suppress(ProtocolViolation):
        assert tuple(parse(raw)) == raw


def assert_rejected(raw: tuple[Any, ...]) -> None:
    with pytest.raises(ProtocolViolation):
        parse(raw)
