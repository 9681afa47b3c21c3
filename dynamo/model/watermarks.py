"""How far each other region's writes have arrived in this one.

See design/regions.md#watermarks-and-lag.
"""

from collections.abc import Iterable
from typing import NamedTuple

from dynamo.model.types import NodeId


class HeldHints(NamedTuple):
    """The owners for which a member of this region held hints at a wall time."""

    at_ms: int
    owners: tuple[NodeId, ...]


class Watermarks:
    """The watermarks to one region, as one of its nodes knows them."""

    __slots__ = ("_names", "by_region")

    def __init__(self) -> None:
        self.by_region: dict[str, int] = {}
        """The watermark from each other region, by name; see `of`."""
        self._names: dict[int, str] = {}

    def of(self, slot: int) -> int:
        """Return the watermark from the region in `slot`, in wall ms; 0 if it is unknown.

        Every write acknowledged there before that time, to a local table that this region serves,
        has been stored on W disks here.
        """
        return self.by_region.get(self._names.get(slot, ""), 0)

    def advance(self, region: str, watermark_ms: int) -> None:
        """Raise a region's watermark. Unknown regions are ignored."""
        if watermark_ms > self.by_region.get(region, watermark_ms):
            self.by_region[region] = watermark_ms

    def discard_after(self, wall_ms: int) -> None:
        """Forget watermarks from the future, which are left when clocks are set back."""
        for region, watermark_ms in self.by_region.items():
            if watermark_ms > wall_ms:
                self.by_region[region] = 0

    def set_regions(self, others: Iterable[tuple[str, int]]) -> None:
        """Track exactly these (name, slot) pairs."""
        self._names = {slot: name for name, slot in others}
        self.by_region = {name: self.by_region.get(name, 0) for name in self._names.values()}
