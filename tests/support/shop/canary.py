"""A canary card number for leak tests."""

from base64 import b64encode
from collections.abc import Iterator

CANARY = "4539578763621486"


def forms(number: str) -> Iterator[bytes]:
    """Yield the encodings in which a number could leak."""
    yield from (number.encode(), number[::-1].encode(), number.encode("utf-16-le"))
    for gap in " -":
        yield gap.join(number[i : i + 4] for i in range(0, 16, 4)).encode()
    for order in ("big", "little"):
        yield int(number).to_bytes(7, order)  # type: ignore[arg-type]
    for shift in range(3):
        yield b64encode(b"x" * shift + number.encode())[4 * (shift > 0) : -4]
