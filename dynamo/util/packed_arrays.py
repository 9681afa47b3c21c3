"""msgpack arrays of elements that stay packed, so that callers can cache each element."""

from collections.abc import Sequence

import msgpack
from msgspec import DecodeError, Raw
from msgspec.msgpack import Decoder

_decode_elements = Decoder(list[Raw]).decode


def join_array(elements: Sequence[bytes]) -> bytes:
    """Return the array of these packed elements."""
    header: bytes = msgpack.Packer().pack_array_header(len(elements))
    return header + b"".join(elements)


def split_array(data: bytes) -> list[bytes]:
    """Return the packed elements of an array. Raises ValueError."""
    try:
        return list(map(bytes, _decode_elements(data)))
    except (DecodeError, RecursionError) as error:
        raise ValueError(str(error)) from error
