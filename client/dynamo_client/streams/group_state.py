"""The assignment of a consumer group's slices, stored as one strong item.

Invariant: a slice has one holder, and only the holder moves its cursor. Compare-and-set on the item
enforces this.

Each heartbeat commits the member's cursors, releases slices beyond its share and claims free ones.
An observer expires a member whose heartbeat number has not changed for one lease. The member counts
the same lease from before it sent that heartbeat, so it stops first. Both use their own monotonic
clocks, which are never compared.

The field names of these classes are the stored format.

See design/strong-tables.md#consumer-groups.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple, Self


class Slice(NamedTuple):
    """A subset of the partitions, with its own cursor."""

    holder: str = ""
    cursor: bytes | None = None
    """The position after the processed changes; None starts with the existing items."""
    left: int = 0
    """The lag in writes when the cursor was committed."""


class Heartbeat(NamedTuple):
    """A member's latest heartbeat."""

    number: int
    lease_ms: float


class GroupState(NamedTuple):
    """A group's members and slices."""

    beats: int
    """The heartbeat count of all members together, so that no number is reused."""
    members: dict[str, Heartbeat]
    slices: tuple[Slice, ...]

    def to_dict(self) -> dict[str, Any]:
        """Return the stored form."""
        members = {name: heartbeat._asdict() for name, heartbeat in self.members.items()}
        slices = [each._asdict() for each in self.slices]
        return {"beats": self.beats, "members": members, "slices": slices}

    @classmethod
    def read(cls, stored: dict[str, Any]) -> Self:
        """Parse the stored form."""
        members = {name: Heartbeat(**heartbeat) for name, heartbeat in stored["members"].items()}
        return cls(stored["beats"], members, tuple(Slice(**each) for each in stored["slices"]))

    def held_by(self, member: str) -> dict[int, Slice]:
        """Return the member's slices by index."""
        return {index: each for index, each in enumerate(self.slices) if each.holder == member}


def create_group(slices: int, cursor: bytes | None) -> GroupState:
    """Return a group without members whose slices all start at `cursor`."""
    return GroupState(0, {}, (Slice(cursor=cursor),) * slices)


def apply_heartbeat(
    state: GroupState,
    me: str,
    progress: Mapping[int, Slice],
    expired: Collection[str],
    lease_ms: float,
    *,
    is_busy: bool = False,
) -> GroupState:
    """Commit a member's `progress` and rebalance its slices. A `lease_ms` of 0 leaves the group.

    A member that `is_busy` with a change neither releases nor claims a slice.
    """
    beats = state.beats + 1
    members = {name: last for name, last in state.members.items() if name not in (*expired, me)}
    if lease_ms:
        members[me] = Heartbeat(beats, lease_ms)
    slices = [
        progress.get(index, each) if each.holder == me else each
        for index, each in enumerate(state.slices)
    ]
    if is_busy:
        return GroupState(beats, members, tuple(slices))
    share = compute_share(me, members, len(slices)) if lease_ms else 0
    held = [index for index, each in enumerate(slices) if each.holder == me]
    free = [index for index, each in enumerate(slices) if each.holder not in (*members, me)]
    for index in held[share:]:
        slices[index] = slices[index]._replace(holder="")
    for index in free[: max(0, share - len(held))]:
        slices[index] = slices[index]._replace(holder=me)
    return GroupState(beats, members, tuple(slices))


def compute_share(me: str, members: Collection[str], slices: int) -> int:
    """Return how many slices a member should hold. Shares differ by at most one."""
    base, remainder = divmod(slices, len(members))
    return base + (sorted(members).index(me) < remainder)


class LeaseMonitor:
    """Records, on the local clock, when each member's latest heartbeat was first observed."""

    def __init__(self) -> None:
        self._seen: dict[str, tuple[Heartbeat, float]] = {}

    def find_expired(self, members: Mapping[str, Heartbeat], now_ms: float) -> set[str]:
        """Observe the current members and return those whose lease has run out."""
        seen = self._seen
        self._seen = {
            name: seen[name] if name in seen and seen[name][0] == heartbeat else (heartbeat, now_ms)
            for name, heartbeat in members.items()
        }
        return {
            name
            for name, (heartbeat, since) in self._seen.items()
            if now_ms - since > heartbeat.lease_ms
        }
