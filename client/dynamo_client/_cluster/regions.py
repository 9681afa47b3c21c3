"""What a client knows about the regions: those it may use, their distance and their watermarks."""

import asyncio
import os
from collections.abc import Collection, Sequence
from math import inf

from dynamo.errors import InvalidRequest
from dynamo.model.effective_tables import NO_SLOT
from dynamo.model.types import NodeId
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.view import View, list_remote_slots


def parse_regions(regions: str | Sequence[str] | None) -> tuple[str, ...]:
    """Parse a list of names, or one comma-separated text; None reads DYNAMO_REGIONS."""
    if regions is None:
        regions = os.environ.get("DYNAMO_REGIONS", "")
    if isinstance(regions, str):
        regions = regions.split(",") if regions.strip() else []
    if not isinstance(regions, list | tuple) or not all(
        isinstance(name, str) and name.strip() for name in regions
    ):
        raise InvalidRequest(f'regions={regions!r} must list names in order, such as ["eu", "us"]')
    return tuple(dict.fromkeys(name.strip() for name in regions))


class Regions:
    """The region in use, and the facts that `failover.RegionMonitor` collects."""

    def __init__(self, listed: tuple[str, ...]) -> None:
        """`listed` has the caller's regions in order of preference; if empty, any may be used."""
        self.listed = listed
        self.home = self.current = ""
        """The preferred region and the one in use; empty while the cluster has no regions."""
        self.nodes: frozenset[NodeId] | None = None
        """The members of the region in use; None if the cluster has no such region."""
        self.lost: set[str] = set()
        """Failed regions that would otherwise serve tables which the one in use does not store."""
        self.moves = 0
        """Counts the changes of `current` and `lost`."""
        self.rtt_ms: dict[str, float] = {}
        self.watermarks: dict[int, tuple[int, ...]] = {}
        """By slot, the latest `RegionHealth.watermarks` of that region."""
        self.awaited: set[int] = set()
        """The slots of the regions whose watermarks a session waits for."""
        self.needs_probe = asyncio.Event()

    def list_unknown(self, view: View, passing: Collection[str] = ()) -> list[str]:
        """Return the listed regions that are not the cluster's.

        `passing` has regions that are joining or have left. Those are skipped if another is
        listed, so that applications still start after an eviction.
        """
        present, skipped = dict(view.ring.slots), passing if self.rank(view) else ()
        return [name for name in self.listed if name not in present and name not in skipped]

    def follow(self, view: View) -> View:
        """Return a new view as the region in use sees it. A region that has left is replaced."""
        members = {region.name: region.members for region in view.ring.regions}
        if not members:
            self.home, self.current, self.nodes = "", "", None
            return view
        if self.home not in members:
            self.home = view.region if view.region in members else next(iter(members))
        if self.current not in members:
            self.current = next(iter(self.rank(view) or self.listed))
            self.moves += 1
        self.nodes = frozenset(members[self.current]) if self.current in members else None
        return view.see_from(self.current, self.lost)

    def rank(self, view: View) -> list[str]:
        """Return the regions that may be used, best first: as listed, or else by distance."""
        names = [region.name for region in view.ring.regions]
        if self.listed:
            return [name for name in self.listed if name in names]
        return sorted(names, key=lambda name: (name != self.home, self.rtt_ms.get(name, inf)))

    def list_remote_homes(self, view: View) -> list[str]:
        """Return the regions that serve tables stored elsewhere, and that another can replace."""
        here = dict(view.ring.slots).get(self.current, NO_SLOT)
        slots = {
            slot for each in view.tables.values() for slot in list_remote_slots(each, here)[:-1]
        }
        return [name for name, slot in view.ring.slots if slot in slots]

    def is_local(self, peer: Peer) -> bool:
        """Return whether a node is in the region in use; always, without regions."""
        return self.nodes is None or peer.node in self.nodes

    def has_arrived(self, here: int, origin: int, wall_ms: int) -> bool:
        """Return whether the writes that `origin` acknowledged before a time are in `here`.

        Both are slots. If that is not known, the region is asked again soon.
        """
        known = self.watermarks.get(here, ())
        if origin < len(known) and known[origin] >= wall_ms:
            return True
        self.awaited.add(here)
        self.needs_probe.set()
        return False
