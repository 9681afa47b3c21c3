"""Framing: the messages of one event loop iteration share a frame.

    frame   = length (4 bytes, big-endian) + format (1 byte) + stamp (8 bytes) + body
    length  = 9 + len(body)
    stamp   = send time in µs on the sender's clock, or 0 (dynamo.wire.transit_time)
    body    = msgpack array of messages
    message = msgpack array [kind, ...]; kinds 0-9 are link control messages

Invariant: decoding returns the encoded messages however the bytes are split. On any other input
`feed` waits for more or raises ProtocolViolation.

Frames have no checksum: TCP has one, and records carry an end-to-end digest. A CRC-32 would add
0.24-0.46 µs at each end to the 1 µs that a 1 KiB message costs.
"""

from collections.abc import Sequence
from operator import index
from struct import Struct
from typing import Any, Final

import msgpack
from msgspec import EncodeError, Raw
from msgspec.msgpack import Encoder

from dynamo.errors import ProtocolViolation, ValueTooLarge, reraise_interrupt
from dynamo.util.builtin_types import encode_subclass

Message = tuple[Any, ...]
"""A tuple that starts with its kind. The other fields are validated by the receiver."""

FRAME_FORMAT: Final = 3
HEADER_BYTES: Final = 13
_HEADER_REST_BYTES: Final = HEADER_BYTES - 4
KIND_APPLICATION_MIN: Final = 10
"""Kinds below it belong to the link itself."""

FRAME_BYTES_TARGET: Final = 1 << 20
"""The size at which frames are split; one message may exceed it. Raising it: more head-of-line
blocking; lowering it: more system calls."""

FRAME_BYTES_MAX: Final = 24 << 20
"""Exceeds the record limit (8 MiB) to allow for merged records. Raising it: a peer can occupy more
memory; lowering it: large merged records are refused."""

ELEMENTS_MAX: Final = 1 << 16
"""The longest array or map, including a frame's body. Otherwise five bytes could allocate 2³²."""

_ARRAY_HEADER_BYTES: Final = 5
_COPIED_BYTES_MAX: Final = 4096
"""Up to this size, copying a frame's body is faster than making a view of it."""

_NO_KIND: Final = "a message is not an array that begins with its kind"
_VALUE_ERRORS: Final = (ValueError, TypeError, OverflowError, RecursionError, MemoryError)
_PACK_ERRORS: Final = (*_VALUE_ERRORS, BufferError, EncodeError)
_UNPACK_ERRORS: Final = (*_VALUE_ERRORS, msgpack.UnpackException)
"""Neither library has a root exception. `Exception` would also catch what a signal handler raises
in the sync client, such as a task's time limit."""

_pack: Final = Encoder(enc_hook=encode_subclass).encode
_unpackb: Final = msgpack.unpackb
_read_header: Final = Struct(">IBQ").unpack_from
_write_header: Final = Struct(">IBQ").pack


def pack_message(message: Message) -> bytes:
    """Pack a message once, to send it to several peers."""
    packed: bytes = _pack(message)
    return packed


def pack_frame(messages: Sequence[Message | bytes], stamp: int) -> bytes | None:
    """Return unpacked messages as one frame of any size, or None if one cannot be packed.

    Packing the whole list is 40 % cheaper than packing each message.
    """
    try:
        body = _pack(messages)
    except _PACK_ERRORS as error:
        reraise_interrupt(error)
        return None
    return _write_header(_HEADER_REST_BYTES + len(body), FRAME_FORMAT, stamp) + body


class FrameEncoder:
    """Encodes messages as frames, which it splits at the target size."""

    __slots__ = ("_target", "message_bytes_max")

    def __init__(
        self, frame_bytes_max: int = FRAME_BYTES_MAX, frame_bytes_target: int = FRAME_BYTES_TARGET
    ) -> None:
        assert frame_bytes_target <= frame_bytes_max < 1 << 32, "target <= max < 4 GiB"
        self._target = frame_bytes_target
        self.message_bytes_max = frame_bytes_max - HEADER_BYTES - _ARRAY_HEADER_BYTES
        """The longest packed message that fits in a frame."""

    def frames(
        self, messages: Sequence[Message | bytes], some_packed: bool, stamp: int = 0
    ) -> list[bytes]:
        """Encode messages in order, as two buffers per frame. Any may be packed already.

        `some_packed` has no effect. Raises ValueTooLarge if a message exceeds a frame, or msgspec's
        error if it cannot be packed.
        """
        packed = [data if type(data) is bytes else _pack(data) for data in messages]
        buffers: list[bytes] = []
        for part in self._split(packed):
            body = _pack([*map(Raw, part)])
            buffers += (_write_header(_HEADER_REST_BYTES + len(body), FRAME_FORMAT, stamp), body)
        return buffers

    def _split(self, packed: list[bytes]) -> list[list[bytes]]:
        if sum(map(len, packed)) <= self._target and len(packed) <= ELEMENTS_MAX:
            return [packed]
        parts: list[list[bytes]] = [[]]
        part_bytes = 0
        for data in packed:
            if len(data) > self.message_bytes_max:
                raise too_large(len(data), self.message_bytes_max)
            if parts[-1] and (
                part_bytes + len(data) > self._target or len(parts[-1]) == ELEMENTS_MAX
            ):
                parts.append([])
                part_bytes = 0
            parts[-1].append(data)
            part_bytes += len(data)
        return parts


class FrameDecoder:
    """An incremental decoder that buffers at most one frame. Unusable after a ProtocolViolation."""

    __slots__ = (
        "_copied_bytes_max",
        "_length_max",
        "_needed",
        "_rest",
        "cuts",
        "frames",
        "has_control",
        "size",
        "stamp",
    )

    def __init__(self, frame_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._length_max = frame_bytes_max - 4
        self._copied_bytes_max = 0
        """The largest read to try as one frame; 0 while there is state of an earlier read."""
        self._rest = bytearray()
        self._needed = HEADER_BYTES
        self.frames = 0
        """Frames decoded so far."""
        self.has_control = False
        """Whether the last `feed` returned link control messages."""
        self.size = 0
        """The messages of the last `feed` had at most this many bytes."""
        self.stamp = 0
        """The send time of the first frame completed by the last `feed`."""
        self.cuts: list[tuple[int, int]] = []
        """(index of first message, send time) for each further frame of the last `feed`."""

    def limit_frames(self, frame_bytes_max: int) -> None:
        """Change the largest frame that is accepted."""
        self._length_max, self._copied_bytes_max = frame_bytes_max - 4, 0

    @property
    def buffered_bytes(self) -> int:
        """The buffered size of an incomplete frame."""
        return len(self._rest)

    def feed(self, data: bytes) -> list[Message]:
        """Return the messages that `data` completes. Raises only ProtocolViolation."""
        self.size = size = len(data)
        if size <= self._copied_bytes_max and size > HEADER_BYTES:
            # Below saturation, nearly every read is one small frame.
            length, form, self.stamp = _read_header(data)
            if length + 4 == size and form == FRAME_FORMAT:
                return self._decode_body(data[HEADER_BYTES:])
        return self._decode_frames(data)

    def _decode_frames(self, data: bytes | bytearray) -> list[Message]:
        self.cuts, self.has_control = [], False
        if self._rest:
            self._rest += data  # amortized, so small reads of a large frame stay linear
            if len(self._rest) < self._needed:
                return []
            data, self._rest, self.size = self._rest, bytearray(), len(self._rest)
        messages: list[Message] = []
        view, offset, end = memoryview(data), 0, len(data)
        self._needed = HEADER_BYTES
        while end - offset >= HEADER_BYTES:
            length, form, stamp = _read_header(data, offset)
            if form != FRAME_FORMAT or not _HEADER_REST_BYTES < length <= self._length_max:
                raise self._header_error(length, form)
            stop = offset + 4 + length
            if stop > end:
                self._needed = stop - offset
                break
            batch = self._decode_body(view[offset + HEADER_BYTES : stop])
            if messages:
                self.cuts.append((len(messages), stamp))
            else:
                self.stamp = stamp
            messages += batch
            offset = stop
        if offset < end:
            self._rest += view[offset:]
        is_clear = not (self._rest or self.cuts or self.has_control)
        self._copied_bytes_max = min(_COPIED_BYTES_MAX, self._length_max + 4) if is_clear else 0
        return messages

    def _decode_body(self, body: bytes | memoryview) -> list[Message]:
        try:
            batch = _unpackb(
                body,
                use_list=False,
                strict_map_key=False,
                max_array_len=ELEMENTS_MAX,
                max_map_len=ELEMENTS_MAX,
                max_ext_len=0,
                ext_hook=_refuse_extension,
            )
        except _UNPACK_ERRORS as error:
            cause = f"{type(error).__name__} {str(error)[:200]}".rstrip()
            raise ProtocolViolation(f"a frame's body is not msgpack: {cause}") from error
        if type(batch) is not tuple:
            raise ProtocolViolation(f"a frame's body is not an array but {type(batch).__name__}")
        try:
            for message in batch:
                if type(message) is not tuple or index(message[0]) < KIND_APPLICATION_MIN:
                    self._note_control(message)
        except IndexError, TypeError:
            raise ProtocolViolation(_NO_KIND) from None
        self.frames += 1
        return [*batch]

    def _note_control(self, message: Any) -> None:
        if type(message) is not tuple or type(message[0]) is not int:
            raise ProtocolViolation(_NO_KIND)
        self.has_control, self._copied_bytes_max = True, 0

    def _header_error(self, length: int, form: int) -> ProtocolViolation:
        if form != FRAME_FORMAT:
            return ProtocolViolation(f"frame format {form} is not known here, only {FRAME_FORMAT}")
        if length <= _HEADER_REST_BYTES:
            return ProtocolViolation(f"a frame of length {length} has no body")
        return ProtocolViolation(
            f"a frame of {length + 4} bytes is over the maximum of {self._length_max + 4}"
        )


def too_large(size: int, size_max: int) -> ValueTooLarge:
    """Return the error for a message that exceeds the frame limit."""
    return ValueTooLarge(f"a message of {size} bytes is over the maximum of {size_max}")


def _refuse_extension(code: int, _data: bytes) -> object:
    raise ValueError(f"extension type {code} is not used here")
