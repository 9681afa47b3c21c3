"""The register of an item: its value, and all state that must change atomically with it.

An *image* is an encoded value. A register is deleted once its envelope is empty.

A compressed image may expand a thousandfold, and earlier releases stored such values. A server
therefore expands at most SERVED_BYTES_MAX, and its upkeep decodes only the fields that it needs.
"""

import sys
import zlib
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Any

import msgpack
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from dynamo.codecs.extension_types import unpack_extension
from dynamo.codecs.values import (
    MSGPACK,
    PREEMPTIBLE_MSGPACK,
    decode_value,
    encode_value,
    open_unpacker,
)
from dynamo.errors import CannotDecode, ValueTooLarge, reraise_interrupt
from dynamo.toolkit.inputs.compression import ExpandsTooFar, inflate, inflate_pieces, join_pieces
from dynamo.toolkit.process import offload
from dynamo.transactions.storage.packed_items import pack_item, unpack_item
from dynamo.util.builtin_types import encode_subclass

RowIds = tuple[tuple[int, bytes], ...]
"""(index id, row id) for each index that contains the item."""

UNCOMPRESSED_BYTES_MAX = 4 << 20
"""The size of a new value in MSGPACK. Decoding one can take 70 times this much memory."""
SERVED_BYTES_MAX = 24 << 20
"""The most that a node or gateway decompresses for one read: the size of a frame. It must exceed
the largest DynamoDB item, whose numbers take 19 MB when written out in full."""
COMPRESSED_PER_PAGE = 2
"""The most compressed images in one page. Each expands to about half a register or more."""

_COMPRESSED = b"\xc1"
"""No msgpack value starts with this byte."""
_PACKED = b"\xc1\x01"
"""Starts an image in `packed_items` form. No zlib stream starts with its second byte."""
_UNLIMITED = sys.maxsize - 1
_NEXT_IMAGE = b""
"""Stored in place of an entry's new image if that is the next old image, or the item's."""
_OVERHEAD_BYTES = 148_576
"""The part of a register that two images leave free; enough for a mark with 99 long keys."""
_MARGIN_BYTES = 10_000
"""An image this close to the limit is made smaller if possible, for a mark with long names too."""
_PACKED_OVERHEAD_BYTES = 48_576
"""What two packed images leave free. An item beyond the tested sizes then still fits."""


class Address(Struct, array_like=True, frozen=True):
    """Names a register in a way that survives a restore, which changes the store's table ids."""

    table: str
    table_id: str
    key: bytes
    sort_key: bytes


class Intent(Struct, array_like=True, frozen=True):
    """A transaction's exclusive claim on an item, with the item's state if it commits."""

    transaction: bytes
    started_ms: int
    primary: Address
    nonce: bytes
    """The transaction can commit only while the primary has this nonce."""
    is_change: bool = False
    image: bytes | None = None
    rows: RowIds = ()
    log: int = 0


class Mark(Struct, array_like=True, frozen=True):
    """Proof of a commit. It stays until the intents are applied and the receipt is written."""

    transaction: bytes
    time_ms: int
    secondaries: tuple[Address, ...]
    token: bytes
    fingerprint: bytes


class Entry(Struct, array_like=True, frozen=True):
    """A change that waits to be published in the log that was created at `log`."""

    id: bytes
    log: int
    time_ms: int
    old: bytes | None
    new: bytes | None
    is_expiry: bool = False


class Envelope(Struct, array_like=True, frozen=True, omit_defaults=True):
    nonce: bytes
    """Random. It is replaced to abort the transactions that have this item as their primary."""
    generation: int
    """The newest table definition that `rows` and `outbox` follow."""
    image: bytes | None = None
    long_key: bytes = b""
    """The item's key, if the register's key is a hash of it."""
    rows: RowIds = ()
    intent: Intent | None = None
    marks: tuple[Mark, ...] = ()
    outbox: tuple[Entry, ...] = ()
    is_reserved: bool = False
    """Keeps the nonce of a missing item for a transaction."""
    retired: int = 0
    """How many marks with a token were removed."""
    retired_tokens: bytes = b""
    """The last few of those tokens, abbreviated."""

    @property
    def is_empty(self) -> bool:
        return self.image is None and not (
            self.intent or self.marks or self.outbox or self.is_reserved
        )

    def is_settled(self, generation: int) -> bool:
        """Return whether a reader with this generation of the table may use `image` as it is."""
        return self.intent is None and self.generation >= generation


pack = msgspec.msgpack.Encoder(enc_hook=encode_subclass).encode
_decode_envelope = msgspec.msgpack.Decoder(Envelope).decode
_decode_plain = msgspec.msgpack.Decoder(
    ext_hook=lambda code, data: unpack_extension(code, bytes(data))
).decode
"""Equals the codec's decoder, in under half of its time, except for MessagePack's timestamps."""
_TIMESTAMP_CODE = 0xFF


def unpack[T](payload: bytes, kind: type[T]) -> T:
    """Decode any stored structure. Raises CannotDecode."""
    try:
        return msgspec.msgpack.decode(payload, type=kind)
    except msgspec.DecodeError as error:
        raise _foreign_data(error) from None


def build_decoder[T](kind: type[T]) -> Callable[[bytes], T]:
    """Return `unpack` for one structure, which is quicker."""
    decode = msgspec.msgpack.Decoder(kind).decode

    def unpack_one(payload: bytes) -> T:
        try:
            return decode(payload)
        except msgspec.DecodeError as error:
            raise _foreign_data(error) from None

    return unpack_one


def encode_envelope(envelope: Envelope) -> bytes | None:
    """Return the register's payload, or None if it is to be deleted."""
    if envelope.outbox:
        outbox = [
            replace(entry, new=_NEXT_IMAGE) if entry.new == image else entry
            for entry, image in zip(envelope.outbox, _list_next_images(envelope), strict=True)
        ]
        envelope = replace(envelope, outbox=tuple(outbox))
    return None if envelope.is_empty else pack(envelope)


def decode_envelope(payload: bytes) -> Envelope:
    """Raises CannotDecode."""
    try:
        envelope = _decode_envelope(payload)
    except msgspec.DecodeError as error:
        raise _foreign_data(error) from None
    if not envelope.outbox:
        return envelope
    outbox = [
        replace(entry, new=image) if entry.new == _NEXT_IMAGE else entry
        for entry, image in zip(envelope.outbox, _list_next_images(envelope), strict=True)
    ]
    return replace(envelope, outbox=tuple(outbox))


def encode_image(
    value: Any,
    register_bytes: int,
    encoded: bytes | None = None,
    *,
    bytes_max: int = UNCOMPRESSED_BYTES_MAX,
) -> bytes | None:
    """Encode a value so that two fit a register. Raises CannotEncode, ValueTooLarge.

    `encoded` is the value in MSGPACK, if that is at hand. `bytes_max` limits that form, unless
    a register is larger.
    """
    if value is None:
        return None
    image = encoded or encode_value(MSGPACK, value)
    offload.charge(len(image))
    limit = max((register_bytes - _OVERHEAD_BYTES) // 2, register_bytes // 4)
    if len(image) <= limit - _MARGIN_BYTES:
        return image
    _check_uncompressed(image, max(bytes_max, register_bytes))
    image = min(image, _COMPRESSED + zlib.compress(image), key=len)
    if len(image) > limit - _MARGIN_BYTES and (packed := pack_item(value)) is not None:
        packed = _PACKED + packed
        fits = len(packed) <= max(limit, (register_bytes - _PACKED_OVERHEAD_BYTES) // 2)
        if fits and len(packed) < len(image):
            return packed
    if len(image) > limit:
        raise ValueTooLarge(
            f"the value has {len(image)} bytes when compressed; the limit is {limit}"
        )
    return image


def _check_uncompressed(encoded: bytes, limit: int) -> None:
    if len(encoded) > limit:
        raise ValueTooLarge(
            f"the value has {len(encoded)} bytes before compression; the limit is {limit}"
        )


def decode_image(image: bytes | None) -> Any:
    """Raises CannotDecode, and on a server ValueTooLarge."""
    if image is None:
        return None
    if image[:1] != _COMPRESSED:
        offload.charge(len(image))
        if _TIMESTAMP_CODE not in image:
            try:
                return _decode_plain(image)
            except (msgspec.DecodeError, RecursionError, TypeError, ValueError) as error:
                reraise_interrupt(error)
        return decode_value(MSGPACK, image)
    offload.charge(sys.maxsize)  # only large values are compressed
    return decode_value(PREEMPTIBLE_MSGPACK, _expand(image, _choose_bytes_max()))


def decode_fields(image: bytes | None, paths: Iterable[Sequence[str]]) -> Any:
    """Return a value that has at least an image's parts at these paths. Raises CannotDecode.

    The other parts of a compressed image are skipped in pieces, so it may have any size.
    """
    if image is None or image[:1] != _COMPRESSED:
        return decode_image(image)
    offload.charge(sys.maxsize)
    if image.startswith(_PACKED):
        return decode_value(PREEMPTIBLE_MSGPACK, _expand(image, _UNLIMITED))
    try:
        unpacker = open_unpacker(join_pieces(inflate_pieces(image[1:])))
        return _read_paths(unpacker, [*map(tuple, paths)])
    except (msgpack.UnpackException, RecursionError, TypeError, ValueError) as error:
        reraise_interrupt(error)
        raise _foreign_data(error) from None


def decode_together(images: Sequence[bytes | None]) -> list[Any]:
    """Like `decode_image` for each, but a server's limit applies to their sum."""
    values, bytes_left = [], _choose_bytes_max()
    for image in images:
        if image is not None and image[:1] == _COMPRESSED:
            offload.charge(sys.maxsize)
            if (bytes_left := bytes_left - len(_expand(image, _choose_bytes_max()))) < 0:
                raise ValueTooLarge(f"items have over {SERVED_BYTES_MAX} bytes; read fewer at once")
        values.append(decode_image(image))
    return values


def count_for_page(images: Sequence[bytes | None]) -> int:
    """Return how many of the first images one page may decode."""
    compressed = [at for at, image in enumerate(images) if image and image[0] == _COMPRESSED[0]]
    return compressed[COMPRESSED_PER_PAGE] if len(compressed) > COMPRESSED_PER_PAGE else len(images)


def decode_images(images: Sequence[bytes | None]) -> list[Any]:
    """Like `decode_image` for each, in one pass if all of them are plain."""
    plain = [image for image in images if image and _TIMESTAMP_CODE not in image]
    if len(plain) == len(images):
        offload.charge(sum(map(len, plain)))
        try:
            return [*map(_decode_plain, plain)]  # a compressed image is no MessagePack
        except (msgspec.DecodeError, RecursionError, TypeError, ValueError) as error:
            reraise_interrupt(error)
    return [*map(decode_image, images)]


async def load_image(image: bytes | None) -> Any:
    """Like `decode_image`, but a server decodes a large value beside its event loop."""
    return decode_image(image) if is_small(image) else await offload.compute(decode_image, image)


def is_small(image: bytes | None) -> bool:
    """Return whether an image may be decoded on a server's event loop."""
    return image is None or (len(image) <= offload.LOOP_BYTES_MAX and image[:1] != _COMPRESSED)


def are_small(images: Sequence[bytes], bytes_max: int) -> bool:
    """Return whether none of several images is compressed, or longer than `bytes_max`."""
    return max(map(len, images)) <= bytes_max and _COMPRESSED not in [each[:1] for each in images]


def _choose_bytes_max() -> int:
    return SERVED_BYTES_MAX if offload.is_enabled() else _UNLIMITED


@lru_cache(maxsize=2)  # a write decodes its old and its new image several times
def _expand(image: bytes, bytes_max: int) -> bytes:
    try:
        if image.startswith(_PACKED):
            return pack(unpack_item(image[len(_PACKED) :], bytes_max))
        return inflate(image[1:], bytes_max)
    except ExpandsTooFar:
        raise ValueTooLarge(
            f"a stored value has over {bytes_max} bytes, which is more than a server returns; "
            "read it with `dynamo get` or `dynamo scan` as an administrator, and make it smaller"
        ) from None
    except ValueError as error:
        reraise_interrupt(error)
        raise _foreign_data(error) from None


def _read_paths(unpacker: msgpack.Unpacker, paths: list[tuple[str, ...]]) -> Any:
    if () in paths:
        return unpacker.unpack()
    found: dict[str, Any] = {}
    try:
        count = unpacker.read_map_header()
    except ValueError as error:  # no map, so it has no fields
        reraise_interrupt(error)
        unpacker.skip()
        return found
    for _ in range(count):
        name = unpacker.unpack()
        if rest := [path[1:] for path in paths if path[0] == name]:
            found[name] = _read_paths(unpacker, rest)
        else:
            unpacker.skip()
    return found


def _list_next_images(envelope: Envelope) -> list[bytes | None]:
    return [*(entry.old for entry in envelope.outbox[1:]), envelope.image]


def _foreign_data(error: Exception) -> CannotDecode:
    return CannotDecode(f"a `tx` table holds data that `db.transactions` did not write: {error}")
