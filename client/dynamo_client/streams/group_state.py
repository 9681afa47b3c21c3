"""Who of a consumer group reads which slice of a stream: one item of a strong table.

    members   a: 17, 10 s   b: 18, 10 s        the number of each one's last beat, and its lease
    slices    a, cursor · b, cursor · nobody, cursor

A member beats several times in the time of its lease: it says how far it has come, gives back what
is more than its share, and takes what is free.

Law: a slice has one holder, and only who holds it moves its cursor: the table compares and sets.
A member is gone when its number stands still for its lease, by the clock of who looks. It believes
in its slices for so long since before its last beat, by its own clock. So two clocks are never
compared, and none is asked for the date.
"""

from collections.abc import Collection, Mapping
from typing import Any, NamedTuple


class Slice(NamedTuple):
    """Some of the partitions."""

    holder: str = ""
    cursor: bytes | None = None
    """Behind what was dealt with; None: at the beginning of all that exists."""
    left: int = 0
    """How many writes were still to be told then."""


class Beat(NamedTuple):
    """The last one of a member."""

    number: int
    lease_ms: float
    """For so long it believes in what it holds."""


class State(NamedTuple):
    """A group."""

    beats: int
    """How many there were of all members, so that no number returns."""
    members: dict[str, Beat]
    slices: tuple[Slice, ...]

    def plain(self) -> dict[str, Any]:
        """As it is written, for people to read as well."""
        members = {name: beat._asdict() for name, beat in self.members.items()}
        slices = [each._asdict() for each in self.slices]
        return {"beats": self.beats, "members": members, "slices": slices}

    @staticmethod
    def read(plain: dict[str, Any]) -> "State":
        """The inverse."""
        members = {name: Beat(**beat) for name, beat in plain["members"].items()}
        return State(plain["beats"], members, tuple(Slice(**each) for each in plain["slices"]))

    def held_by(self, member: str) -> dict[int, Slice]:
        """By their numbers."""
        return {at: each for at, each in enumerate(self.slices) if each.holder == member}


def founded(slices: int, cursor: bytes | None) -> State:
    """A new group, all of whose slices begin at a cursor."""
    return State(0, {}, (Slice(cursor=cursor),) * slices)


def beaten(
    state: State, me: str, reached: Mapping[int, Slice], gone: Collection[str], lease_ms: float
) -> State:
    """The group after a member's beat. `reached`: how far it has come in what it holds; `lease_ms`:
    for how long it will believe in that, 0 if it leaves."""
    beats = state.beats + 1
    members = {name: at for name, at in state.members.items() if name not in gone and name != me}
    if lease_ms:
        members[me] = Beat(beats, lease_ms)
    slices = [
        reached.get(at, each) if each.holder == me else each for at, each in enumerate(state.slices)
    ]
    share = share_of(me, members, len(slices)) if lease_ms else 0
    held = [at for at, each in enumerate(slices) if each.holder == me]
    free = [at for at, each in enumerate(slices) if each.holder not in (*members, me)]
    for at in held[share:]:
        slices[at] = slices[at]._replace(holder="")
    for at in free[: max(0, share - len(held))]:
        slices[at] = slices[at]._replace(holder=me)
    return State(beats, members, tuple(slices))


def share_of(me: str, members: Collection[str], slices: int) -> int:
    """How many slices a member is to hold: as many as any other, or one more."""
    whole, more = divmod(slices, len(members))
    return whole + (sorted(members).index(me) < more)


class Sightings:
    """When one member first saw the last beat of each other one, by its own clock."""

    def __init__(self) -> None:
        self._seen: dict[str, tuple[Beat, float]] = {}

    def gone(self, members: Mapping[str, Beat], now_ms: float) -> set[str]:
        """Who has not beaten for its lease. `members`: as they are now."""
        seen = self._seen
        self._seen = {
            name: seen[name] if name in seen and seen[name][0] == beat else (beat, now_ms)
            for name, beat in members.items()
        }
        return {
            name for name, (beat, since) in self._seen.items() if now_ms - since > beat.lease_ms
        }
