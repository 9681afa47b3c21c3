"""What `BeforeImages` needs of a file format."""

from collections.abc import Sequence
from typing import Protocol

Row = tuple[bytes, bytes]


class ScratchRows(Protocol):
    """See `BeforeImages` for each method. They raise OSError."""

    def save(self, replaced: Sequence[Row], added: Sequence[Row]) -> None: ...

    def find_added(self, keys: Sequence[bytes]) -> dict[bytes, bytes]: ...

    def read_replaced(self, start: bytes, until: bytes, limit: int) -> list[Row]: ...

    def close(self) -> None: ...
