"""Partial decoding agrees with the full record decoder."""

import msgpack
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.types import Actor, Stamp
from dynamo.records.codec import DIGEST_BYTES, RECORD_FORMAT, decode_record, encode_record
from dynamo.records.expiry_times import NEVER
from dynamo.records.record import Record, Value, highest_stamp, operation_id
from dynamo_client._requests.partial_decode import decode_sole_value

payloads = st.none() | st.binary(max_size=40)
stamps = st.integers(0, (1 << 63) - 1)


def record(written: list[tuple[bytes | None, int]]) -> Record:
    actor = Actor("n1/1")
    values = tuple(
        Value(actor, number, Stamp(stamp), operation_id(stamp, 7, number), payload)
        for number, (payload, stamp) in enumerate(written, 1)
    )
    return Record(History({actor: len(written) + 1}, NO_GAPS), 0, {}, values)


@given(st.lists(st.tuples(payloads, stamps), max_size=3))
def test_partial_decode_matches_full_decode(written: list[tuple[bytes | None, int]]) -> None:
    data = encode_record(record(written))
    decoded = decode_record(data)
    seen = decode_sole_value(data)
    if len(written) == 1:
        assert seen == (decoded.values[0].payload, highest_stamp(decoded), NEVER)
        ending = decoded._replace(expiries={decoded.values[0].operation: 5})
        assert decode_sole_value(encode_record(ending)) == (*seen[:2], 5)
        assert (
            decode_sole_value(encode_record(decoded._replace(retried=(*ending.expiries,)))) == seen
        )
    else:
        assert seen is None


@given(st.binary(max_size=60))
@example(bytes(DIGEST_BYTES) + b"\x80")  # a map
@example(bytes(DIGEST_BYTES) + msgpack.packb((RECORD_FORMAT, 0, 0, 0, 0, 0, {1: 1})))
def test_other_bytes_return_none(data: bytes) -> None:
    sound = encode_record(record([(b"value", 7)]))
    assert decode_sole_value(data) is None
    assert decode_sole_value(sound + data[:1]) == (None if data else (b"value", 7, NEVER))


def test_large_value_is_decoded_whole() -> None:
    large = bytes(1 << 20)
    assert decode_sole_value(encode_record(record([(large, 7)]))) == (large, 7, NEVER)
