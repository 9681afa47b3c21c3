"""Frames decode however the stream is split, and bad input raises only ProtocolViolation."""

import pytest
from drivers.frames_client import framed
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import ProtocolViolation
from dynamo.wire.frames import FrameDecoder, FrameEncoder, Message, pack_message
from dynamo.wire.handshake import Hello, HelloDecoder, Refusal, encode_hello

atoms = (
    st.none()
    | st.booleans()
    | st.integers(-(1 << 63), (1 << 64) - 1)
    | st.floats(allow_nan=False)
    | st.binary(max_size=300)
    | st.text(max_size=40)
)
values = st.recursive(
    atoms,
    lambda inner: (
        st.lists(inner, max_size=4).map(tuple)
        | st.dictionaries(st.integers(0, 99) | st.text(max_size=9), inner, max_size=4)
    ),
    max_leaves=10,
)
messages_lists = st.lists(
    st.tuples(st.integers(0, 200), values) | st.tuples(st.integers(10, 99)), min_size=1, max_size=30
)
cuts_lists = st.lists(st.integers(0, 4000), max_size=8)
addresses = st.tuples(st.text(max_size=40), st.integers(1, 65535))
hellos = st.builds(
    Hello,
    role=st.just("node"),
    name=st.text(min_size=1, max_size=60),
    cluster=st.binary(min_size=1, max_size=32),
    version_min=st.integers(0, 9),
    version_max=st.integers(9, 1 << 62),
    incarnation=st.text(max_size=40),
    boot=st.integers(0, 1 << 62),
    durability=st.sampled_from(["fsync", "interval", "memory"]),
    boot_remembered=st.none() | st.integers(0, 1 << 62),
    epoch=st.integers(0, 1 << 62),
    mark=st.none() | st.tuples(st.integers(0, 1 << 62), st.integers(0, 1 << 62)),
    learns=st.booleans(),
    is_founder=st.booleans(),
    boot_history=st.lists(st.integers(0, 1 << 62), max_size=4).map(tuple),
    expects=st.text(max_size=40),
    address=st.none() | addresses,
    members=st.lists(st.tuples(st.text(max_size=40), addresses), max_size=3).map(tuple),
    relay_to=st.text(max_size=40),
    region=st.text(max_size=40),
    grpc_port=st.integers(0, 65_535),
    partitions=st.integers(0, 65_536),
    clock_ms=st.integers(0, 1 << 62),
    time_ms=st.integers(0, 1 << 62),
    ancestors=st.lists(st.text(max_size=16), max_size=3).map(tuple),
    witnessed=st.lists(
        st.tuples(st.text(max_size=16), st.text(max_size=16), st.integers(0, 1 << 62)), max_size=2
    ).map(tuple),
    up_since_ms=st.integers(0, 1 << 62),
    founding_limits=st.lists(st.integers(0, 1 << 62), max_size=4).map(tuple),
    limits=st.lists(st.integers(0, 1 << 62), max_size=4).map(tuple),
    authorization=st.text(max_size=16),
    layout=st.text(max_size=16),
    active_protocol=st.integers(0, 1 << 62),
)


def encode(messages: list[Message], target: int = 1 << 20) -> bytes:
    return b"".join(FrameEncoder(frame_bytes_target=target).frames(messages, False))


def pieces(data: bytes, cuts: list[int]) -> list[bytes]:
    ends = sorted(cut % (len(data) + 1) for cut in cuts)
    return [data[a:b] for a, b in zip([0, *ends], [*ends, len(data)], strict=True)]


def try_decode(data: bytes, cuts: list[int]) -> list[Message] | None:
    """Return the decoded messages, or None on a ProtocolViolation."""
    decoder, got = FrameDecoder(), list[Message]()
    try:
        for piece in pieces(data, cuts):
            got += decoder.feed(piece)
    except ProtocolViolation:
        return None
    assert all(type(message) is tuple and type(message[0]) is int for message in got)
    return got


@pytest.mark.slow
@given(messages_lists, messages_lists, st.integers(64, 2000), cuts_lists)
def test_frames_round_trip_under_any_split(
    first: list[Message], second: list[Message], target: int, cuts: list[int]
) -> None:
    assert try_decode(encode(first, target) + encode(second), cuts) == first + second


@pytest.mark.slow
@given(messages_lists, st.lists(st.booleans(), min_size=30, max_size=30))
def test_packing_ahead_changes_nothing(messages: list[Message], ahead: list[bool]) -> None:
    mixed = [pack_message(m) if now else m for m, now in zip(messages, ahead, strict=False)]
    assert try_decode(b"".join(FrameEncoder().frames(mixed, True)), []) == messages


@pytest.mark.slow
@given(messages_lists, st.data())
def test_truncated_stream_yields_only_complete_messages(
    messages: list[Message], data: st.DataObject
) -> None:
    stream = encode(messages, target=64)
    got = try_decode(stream[: data.draw(st.integers(0, len(stream) - 1))], [])
    assert got is not None
    assert got == messages[: len(got)]
    assert len(got) < len(messages)


@pytest.mark.slow
@given(messages_lists, st.integers(0), st.integers(0, 7), cuts_lists)
def test_bit_flip_is_decoded_or_rejected(
    messages: list[Message], at: int, bit: int, cuts: list[int]
) -> None:
    stream = bytearray(encode(messages))
    stream[at % len(stream)] ^= 1 << bit
    try_decode(bytes(stream), cuts)


@given(st.binary(max_size=200), cuts_lists)
def test_arbitrary_body_is_decoded_or_rejected(body: bytes, cuts: list[int]) -> None:
    stream = framed(body)
    assert try_decode(stream, cuts) == try_decode(stream, [])
    try_decode(body, cuts)


@given(hellos, st.binary(max_size=50), cuts_lists)
def test_hello_round_trips_under_any_split(hello: Hello, rest: bytes, cuts: list[int]) -> None:
    decoder, got, behind = HelloDecoder(), None, b""
    for piece in pieces(encode_hello(hello) + rest, cuts):
        if got is None:
            got = decoder.feed(piece)
        else:
            behind += piece
    assert got == hello
    assert decoder.rest + behind == rest


@given(hellos, st.integers(0), st.integers(0, 7))
def test_corrupt_hello_is_decoded_or_rejected(hello: Hello, at: int, bit: int) -> None:
    data = bytearray(encode_hello(hello))
    data[at % len(data)] ^= 1 << bit
    greet(bytes(data), [])


@given(st.binary(max_size=300), st.booleans(), cuts_lists)
def test_any_first_bytes_are_refused_or_read(data: bytes, magic: bool, cuts: list[int]) -> None:
    if magic:
        data = b"DYNM" + len(data).to_bytes(2, "big") + data
    greet(data, cuts)


def greet(data: bytes, cuts: list[int]) -> None:
    decoder = HelloDecoder()
    try:
        for piece in pieces(data, cuts):
            got = decoder.feed(piece)
            assert got is None or isinstance(got, Hello | Refusal)
            if got is not None:
                return
    except ProtocolViolation:
        pass
